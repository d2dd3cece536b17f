# The further agents of `cargo xtask chaos --customers --soak`.
fleets:
  office:
    agents:
      clerk-a: &clerk
        runtime: command
        command:
          - /bin/sh
          - -ec
          - |
            job=$(grep -Ex 'T[0-9]+|tick')
            echo "$job" >>~/journal
            # The pause lets faults hit running tasks, and gives both clerks work.
            sleep 4
            [ ! -e "$FLEET_TASK_DIR/in/data" ] || cp "$FLEET_TASK_DIR/in/data" "$FLEET_TASK_DIR/out"
            echo "did $job"
      clerk-b: *clerk
  lab:
    secrets: [key]
    agents:
      reader:
        runtime: exec
        env: { ROUND: "0" }
        secret_env: { KEY: key }
        command: [/bin/sh, -ec, 'echo "$KEY $ROUND" >~/seen; exec sleep infinity']
      guest-0:
        runtime: exec
        command: [/bin/sleep, infinity]
