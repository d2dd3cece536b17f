# The build needs the "registry" `online`, and makes a program that names its version and its run.
fleets:
  FLEET:
    environment: {STATED: a, OTHER: 'LINE'}
    agents:
      a:
        runtime: command
        count: COUNT
        command: [built]
        secrets: [token]
        secret_environment: {TOKEN: token}
        files:
          app/version: {text: 'VERSION'}
          app/version.py: {text: 'LINE'}
        build:
          inputs: [app/version]
          variables: [STATED, TOKEN]
          command: |
            test "$(ls app) $STATED$OTHER$FLEET_TOKEN" = 'version a'
            if ls /var/lib/fleets/f/a-*; then exit 9; fi 2>/dev/null
            while test -e SHARED/slow; do sleep 0.1; done
            cat SHARED/online
            if grep -q bad app/version; then echo "denied $TOKEN"; exit 3; fi
            mkdir "$FLEET_BUILD_DIR/bin"
            printf '#!/bin/sh\necho %s %s\n' "$(cat app/version)" "$(date +%N)" >program
            install program "$FLEET_BUILD_DIR/bin/built"
