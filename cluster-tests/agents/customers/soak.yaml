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
        # An exit on a sick disk would fail the trial of the change.
        command: [/bin/sh, -c, 'until echo "$KEY $ROUND" >~/seen; do sleep 1; done; exec sleep infinity']
      guest-0:
        runtime: exec
        command: [/bin/sleep, infinity]
