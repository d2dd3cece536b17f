# The further agents of `cargo xtask chaos --customers --bad-day --worse`.
fleets:
  rest:
    agents:
      a:
        runtime: command
        count: 300
        idle: stop
        idle_after: 5s
        wants: { memory_bytes: 8M }
        command:
          - /bin/sh
          - -c
          # Each reply has all chats so far. The blank parts a chat from a torn line.
          - &remember |
            #!/bin/sh
            set -e
            echo " $(cat)" >>~/memory
            sync ~/memory ~
            cat ~/memory
  built:
    agents:
      a:
        runtime: command
        count: 3
        command: [remember]
        files:
          app/remember: { text: *remember }
        build:
          inputs: [app/remember]
          command: |
            mkdir "$FLEET_BUILD_DIR/bin"
            install app/remember "$FLEET_BUILD_DIR/bin/remember"
  # The pauses leave most of two cores to the bots. The files are small, because the disks lie in
  # memory, and because a node with a full disk parks an agent whose HOME grows by 24 MiB.
  noisy:
    agents:
      copier:
        runtime: exec
        count: 9
        command:
          - /bin/sh
          - -c
          - &repeat |
            umask 0
            while sleep 10; do
              [ -e "$SHARED/be-noisy" ] && eval "$0" && echo >>"$SHARED/noises"
            done
          - >-
            head -c 2M /dev/urandom >large &&
            curl -sf -m 60 -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync
      scribbler:
        runtime: exec
        command:
          - /bin/sh
          - -c
          - *repeat
          - for _ in $(seq 10000); do echo >&3; echo >&4; done 3>one 4>other
      hog:
        runtime: exec
        command:
          - /bin/sh
          - -c
          - *repeat
          - timeout 2 sh -c 'while true; do true; done' || true
