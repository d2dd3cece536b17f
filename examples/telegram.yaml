# A support agent that customers reach by Telegram.
#
# Needs a node that receives webhooks at agents.example.com, see docs/guides/webhooks.md, and these values:
#   fleet-cluster secret set support/model < model-key.txt       # key of the model's provider
#   fleet-cluster secret set support/bot < bot-token.txt         # from Telegram's @BotFather
#   openssl rand -hex 32 | fleet-cluster secret set support/webhook
#
# A new sender gets a pairing code, and is answered only after you have approved it:
#   fleet-cluster agent exec support/shop -- openclaw pairing approve telegram CODE
fleets:
  support:
    secrets: [model]
    files:
      workspace/SOUL.md: |
        You answer the questions of our shop's customers, briefly and kindly.
        Say so when you do not know an answer.
    config:
      models:
        mode: replace
        providers:
          mine:
            baseUrl: https://models.example.com/v1
            apiKey: { source: file, provider: fleet, id: /model }
            api: openai-completions
            models: [{ id: large, name: Large }]
      agents: { defaults: { model: { primary: mine/large } } }
      # Whoever chats with an agent can use its tools. These read no files and run no commands.
      tools: { profile: minimal, deny: [gateway] }
      # Each customer has a conversation that no other customer sees.
      session: { dmScope: per-channel-peer }
      channels:
        telegram:
          botToken: { source: file, provider: fleet, id: /bot }
          webhookUrl: https://agents.example.com/a/support/shop/telegram-webhook
          webhookSecret: { source: file, provider: fleet, id: /webhook }
          dmPolicy: pairing
          groupPolicy: disabled
    agents:
      # Only this agent gets the bot's secrets. A second agent needs its own, and `channels` in its own `config`.
      shop: { runtime: openclaw, secrets: [bot, webhook] }
