# The gateways of `cargo xtask chaos --customers`. Each agent has the name of its channel, and so
# has the secret with its bot's token.
fleets:
  shop:
    secrets: [signature, polling, webhook, stored]
    config:
      session: { dmScope: per-channel-peer }
      tools: { profile: minimal }
    agents:
      chat: { runtime: openclaw, model: main/judge }
      polling:
        runtime: openclaw
        model: main/judge
        config:
          channels:
            telegram:
              apiRoot: http://10.87.0.254:8087
              botToken: { source: file, provider: fleet, id: /polling }
              dmPolicy: open
              allowFrom: ["*"]
              streaming: { mode: "off" }
      webhook:
        runtime: openclaw
        model: main/judge
        config:
          channels:
            telegram:
              apiRoot: http://10.87.0.254:8087
              botToken: { source: file, provider: fleet, id: /webhook }
              dmPolicy: open
              allowFrom: ["*"]
              streaming: { mode: "off" }
              webhookUrl: https://10.87.0.1:8443/a/shop/webhook/telegram-webhook
              webhookSecret: { source: file, provider: fleet, id: /signature }
      stored:
        runtime: openclaw
        model: main/judge
        stored_paths: [/telegram-webhook]
        config:
          channels:
            telegram:
              apiRoot: http://10.87.0.254:8087
              botToken: { source: file, provider: fleet, id: /stored }
              dmPolicy: open
              allowFrom: ["*"]
              streaming: { mode: "off" }
              webhookUrl: https://10.87.0.1:8443/a/shop/stored/telegram-webhook
              webhookSecret: { source: file, provider: fleet, id: /signature }
      whatsapp:
        runtime: openclaw
        model: main/judge
        config:
          channels:
            whatsapp:
              dmPolicy: open
              allowFrom: ["*"]
              groupPolicy: open
              groups: { "*": { requireMention: false } }
