# The bots of `cargo xtask chaos --customers --guests`, which are the same for both gateways. Each
# agent has the name of its channel, and so has the secret with its token. The stand-ins have a
# private address.
fleets:
  shop:
    secrets: [polling, matrix, cloud]
    agents:
      polling:
        runtime: $RUNTIME
        model: main/judge
        network: all
        bot:
          persona: &persona You are Marta, and serve the guests of a café.
          audience: everyone
          apology: &apology Sorry, please call the counter.
          guest_messages_per_day: 10000
          channels:
            telegram: { token: polling, server: "http://10.87.0.254:8087" }
      whatsapp:
        runtime: $RUNTIME
        model: main/judge
        network: all
        bot:
          persona: *persona
          audience: everyone
          apology: *apology
          guest_messages_per_day: 10000
          channels:
            whatsapp: {}
      matrix:
        runtime: $RUNTIME
        model: main/judge
        network: all
        bot:
          persona: *persona
          audience: everyone
          apology: *apology
          guest_messages_per_day: 10000
          channels:
            matrix: { token: matrix, account: "@bot:shop.test", server: "http://10.87.0.254:8008" }
      web:
        runtime: nanobot
        model: main/judge
        network: all
        bot:
          persona: *persona
          audience: everyone
          apology: *apology
          guest_messages_per_day: 10000
          channels:
            web: {}
      cloud:
        runtime: nanobot
        model: main/judge
        network: all
        bot:
          persona: *persona
          audience: everyone
          apology: *apology
          guest_messages_per_day: 10000
          channels:
            whatsapp_cloud: { token: cloud, app_secret: cloud, verify_token: cloud, account: "1001", server: "http://10.87.0.254:8086" }
