# One customer with a WhatsApp bot, see docs/guides/hosting.md. Copy the file for each customer, and rename `cedar`.
#
# Needs your provider's address, model and prices below, and its key:
#   fleet-cluster secret set cedar/provider < key.txt
fleets:
  cedar:
    # With bounds, only an admin changes them, the route, the prices and the budget.
    bounds: { agents: 2, memory_bytes: 4G, cpu_millis: 4000, disk_bytes: 10G, network: internet, waiting_tasks: 100 }
    limits: { memory_bytes: 2G, cpu_millis: 2000, home_bytes: 5G }
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: provider }
    # The customer's prices for a million tokens.
    prices:
      main/*: { input: 4, output: 20 }
    cost_per_month: 50
    files:
      workspace/SOUL.md: You answer the guests of the Cedar Café, briefly and kindly.
    config:
      # The bot cannot change its own configuration.
      fleet-cluster: { locked: true }
      # Whoever chats with a bot can use its tools. These reach no file, no shell and no other conversation.
      tools: { profile: minimal, deny: [gateway, exec, process], sessions: { visibility: self } }
      # Each guest has a conversation that no other guest sees.
      session: { dmScope: per-channel-peer }
      channels:
        whatsapp: { dmPolicy: pairing, groupPolicy: disabled }
    agents:
      bot: { runtime: openclaw, model: main/large }
