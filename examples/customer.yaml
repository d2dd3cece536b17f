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
      main:
        api: openai
        url: https://models.example.com/v1
        secret: provider
        # The prices below fit only this model.
        allowed_models: [large]
    # The customer's prices for a million tokens.
    prices:
      main/*: { input: 4, output: 20 }
    cost_per_month: 50
    currency: EUR
    # The page tells the owner whom to ask.
    contact: help@example.com
    agents:
      bot:
        runtime: openclaw
        model: main/large
        bot:
          persona: You answer the guests of the Cedar Café, briefly and kindly.
          # Each guest has a separate conversation, and neither commands nor a shell.
          audience: everyone
          apology: Sorry, I cannot answer right now. Please call the café.
          # A later `apply` keeps what the owner has written, even if you change these keys.
          leave_to_owner: [persona, apology, audience]
          channels:
            whatsapp: {}
