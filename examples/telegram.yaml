# A support bot that everybody can reach by Telegram, see docs/guides/bots.md.
#
# Needs your provider's address and model below, and these values:
#   fleet-cluster secret set support/provider < key.txt
#   fleet-cluster secret set support/telegram < token.txt     # from Telegram's @BotFather
fleets:
  support:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: provider }
    tokens_per_day: 5000000
    agents:
      shop:
        runtime: openclaw # or nanobot
        model: main/large
        bot:
          persona: |
            You answer the questions of our shop's guests, briefly and kindly.
            Say so when you do not know an answer.
          # Each guest has a separate conversation, and neither commands nor a shell.
          audience: everyone
          channels:
            telegram: { token: telegram }
