# A nanobot that everybody reaches by Telegram.
#
# Needs your provider's address and model below, its key, and a token from @BotFather:
#   fleet-cluster secret set cafe/provider < key.txt
#   fleet-cluster secret set cafe/telegram < token.txt
fleets:
  cafe:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: provider }
    agents:
      host:
        runtime: nanobot
        model: main/large
        tokens_per_day: 2M
        bot:
          persona: You are Ida, the host of the Cedar Café. We open at 9.
          audience: everyone
          channels:
            telegram: { token: telegram }
