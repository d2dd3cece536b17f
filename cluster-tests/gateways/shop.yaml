# The shop of cluster-tests/gateways/test-openclaw. Its model, Telegram and WhatsApp are stand-ins on the switch.
fleets:
  shop:
    secrets: [bot, model, webhook]
    config:
      fleet-cluster: { locked: false, people_trust_each_other: true, test: { message: "Are you open?", reply: you open } }
      models:
        mode: replace
        providers:
          echo:
            baseUrl: http://10.86.0.254:8086/v1
            apiKey: { source: file, provider: fleet, id: /model }
            api: openai-completions
            models: [{ id: echo-1, name: Echo 1 }, { id: echo-2, name: Echo 2 }]
      agents: { defaults: { model: { primary: echo/echo-1 } } }
      channels:
        telegram:
          apiRoot: http://10.86.0.254:8087
          botToken: { source: file, provider: fleet, id: /bot }
          webhookUrl: https://agents.example.com:8443/a/shop/support/telegram-webhook
          webhookSecret: { source: file, provider: fleet, id: /webhook }
          dmPolicy: pairing
          streaming: { mode: "off" }
        whatsapp: { dmPolicy: pairing }
    agents:
      support:
        runtime: openclaw
        files: { workspace/SOUL.md: "Sign as Marta." }
        environment: { OPENCLAW_WHATSAPP_WEB_SOCKET_URL: "ws://10.86.0.254:8087/" }
