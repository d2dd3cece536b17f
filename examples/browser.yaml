# Three agents of one customer that share one Chromium, because they live in one gateway.
#
# Needs Chromium on every node: `apt install chromium` on Debian. Agents cannot run Ubuntu's snap, so install Google's
# package google-chrome-stable there, and name /usr/bin/google-chrome below. Also needs the key of the model's provider:
#   fleet-cluster secret set acme/model < model-key.txt
#
# The agents share the browser's tabs, cookies and logins. Never put agents of two customers into one gateway.
#   fleet-cluster agent send acme/office --to buyer "what does our supplier charge for paper?"
fleets:
  acme:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: model }
    config:
      agents:
        entries:
          buyer: { default: true, workspace: ~/buyer }
          researcher: { workspace: ~/researcher }
          watcher: { workspace: ~/watcher }
      browser: { headless: true, executablePath: /usr/bin/chromium }
      tools: { profile: minimal, alsoAllow: [browser] }
    agents:
      office:
        runtime: openclaw
        model: main/large
        # Chromium is a child of the gateway, so it counts towards these amounts, and dozes with the gateway.
        wants: { memory_bytes: 1600M, resting_memory_bytes: 400M, cpu_millis: 100 }
        limits: { memory_bytes: 3G }
