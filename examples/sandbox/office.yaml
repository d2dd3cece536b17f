# A public bot that makes a workbook from a guest's CSV file. The script of its skill runs in the
# sandbox of the guest's conversation.
#
# Needs nodes with Linux 6.12 or newer, your provider's address and model below, its key, and a
# token from @BotFather:
#   fleet-cluster secret set office/provider < key.txt
#   fleet-cluster secret set office/telegram < token.txt
fleets:
  office:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: provider }
    agents:
      clerk:
        runtime: nanobot
        model: main/large
        tokens_per_day: 2M
        bot:
          persona: You are Otto, and add up the expenses that guests send you.
          audience: everyone
          allow: [sandbox]
          forget_after: 30d
          skills:
            totals: { from: totals }
          channels:
            telegram: { token: telegram }
