# The cheap agents of `cargo xtask chaos --customers`. Each agent has the name of its channel.
fleets:
  shop:
    agents:
      polling:
        runtime: exec
        command: &bot [/usr/bin/python3, -S, $SHARED/bot.py]
      webhook:
        runtime: exec
        command: *bot
        public_paths: { /in: 0 }
      stored:
        runtime: exec
        command: *bot
        public_paths: { /in: 0 }
        stored_paths: [/in]
      chat:
        runtime: command
        command:
          - /bin/sh
          - -ec
          - |
            test -e "$SHARED/tool-$FLEET_NODE_NAME"
            read -r question customer wish || true
            echo " R${question#Q}" >>"$customer"
            sync "$customer" .
            echo "A${question#Q}"
            [ "$wish" != recall ] || cat "$customer"
