# The nanobots of `cargo xtask chaos --customers`. Each agent has the name of its channel, and so
# has the secret with its bot's token. nanobot knows only Telegram's real name, so the stand-in is
# its proxy.
fleets:
  shop:
    secrets: [signature, polling, webhook, stored, matrix, mail]
    agents:
      chat: { runtime: nanobot, model: main/judge }
      polling:
        runtime: nanobot
        model: main/judge
        environment: &environment { SSL_CERT_FILE: $SHARED/roots.pem }
        secret_environment: { BOT_TOKEN: polling }
        config:
          fleet-cluster: { people_trust_each_other: true }
          channels:
            telegram:
              enabled: true
              proxy: http://10.87.0.254:8087
              token: ${BOT_TOKEN}
              allowFrom: ["*"]
              streaming: false
      webhook:
        runtime: nanobot
        model: main/judge
        environment: *environment
        secret_environment: { BOT_TOKEN: webhook, SIGNATURE: signature }
        config:
          fleet-cluster: { people_trust_each_other: true }
          channels:
            telegram:
              enabled: true
              proxy: http://10.87.0.254:8087
              token: ${BOT_TOKEN}
              allowFrom: ["*"]
              streaming: false
              mode: webhook
              webhookUrl: https://10.87.0.1:8443/a/shop/webhook/telegram
              webhookSecretToken: ${SIGNATURE}
      stored:
        runtime: nanobot
        model: main/judge
        stored_paths: [/telegram]
        environment: *environment
        secret_environment: { BOT_TOKEN: stored, SIGNATURE: signature }
        config:
          fleet-cluster: { people_trust_each_other: true }
          channels:
            telegram:
              enabled: true
              proxy: http://10.87.0.254:8087
              token: ${BOT_TOKEN}
              allowFrom: ["*"]
              streaming: false
              mode: webhook
              webhookUrl: https://10.87.0.1:8443/a/shop/stored/telegram
              webhookSecretToken: ${SIGNATURE}
      matrix:
        runtime: nanobot
        model: main/judge
        secret_environment: { MATRIX_TOKEN: matrix }
        config:
          fleet-cluster: { people_trust_each_other: true }
          channels:
            matrix:
              enabled: true
              homeserver: http://10.87.0.254:8008
              userId: "@bot:shop.test"
              deviceId: BOT
              accessToken: ${MATRIX_TOKEN}
              allowFrom: ["*"]
      mail:
        runtime: nanobot
        model: main/judge
        secret_environment: { MAIL_PASSWORD: mail }
        config:
          fleet-cluster: { people_trust_each_other: true }
          channels:
            email:
              enabled: true
              consentGranted: true
              fromAddress: bot@shop.test
              imapHost: 10.87.0.254
              imapPort: 143
              imapUseSsl: false
              imapUsername: bot
              imapPassword: ${MAIL_PASSWORD}
              smtpHost: 10.87.0.254
              smtpPort: 587
              smtpUseTls: false
              smtpUsername: bot
              smtpPassword: ${MAIL_PASSWORD}
              pollIntervalSeconds: 5
              verifyDkim: false
              verifySpf: false
              allowFrom: ["*"]
