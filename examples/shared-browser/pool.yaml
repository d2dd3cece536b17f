# Two bots share Playwright's MCP server, and each guest has own pages and cookies; see docs/guides/support.md.
#
# Needs Node.js with npm, and Chromium, on every node: `apt install chromium` on Debian. Also needs the role admin, your
# provider's address and model below, and its key:
#   fleet-cluster secret set desk/provider < key.txt
fleets:
  # In a fleet of its own, the browser reaches no port of a bot.
  pool:
    agents:
      browser:
        runtime: exec
        network: internet
        files:
          guard.cjs: {from: guard.cjs}
          playwright.json: {from: playwright.json}
        build: npm install --prefix "$FLEET_BUILD_DIR" --ignore-scripts --no-audit --no-fund @playwright/mcp@0.0.88
        # --isolated gives each session its own cookies. A model can name files to write, so the server runs in a folder
        # that it can only read. The server takes only the name `localhost`, which playwright.json hides from the pages.
        command:
          - sh
          - -c
          - >-
            cd "$FLEET_BUILD_DIR" && exec node_modules/.bin/playwright-mcp
            --isolated --headless --no-sandbox --executable-path /usr/bin/chromium
            --host 127.0.0.1 --port "$PORT_BASE" --allowed-hosts "localhost:$PORT_BASE"
            --config "$HOME/playwright.json" --init-page "$HOME/guard.cjs"
            --no-webmcp --snapshot-mode none --output-dir "$TMPDIR/output" --output-max-size 50000000
        config: {probe: {kind: tcp}}
        wants: {memory_bytes: 1G}
        limits: {memory_bytes: 3G}
  desk:
    models:
      main: {api: openai, url: "https://models.example.com/v1", secret: provider}
      browser: {api: http, agent: pool/browser, allow: [POST /mcp]}
    agents:
      # desk/guide-1 and desk/guide-2
      guide:
        count: 2
        runtime: nanobot
        model: main/large
        tokens_per_day: 2M
        bot:
          persona: You look things up on the web. Read each page with browser_snapshot.
          audience: everyone
          channels: {web: {}}
          tools:
            # Add no tool that runs code or reads files, because all guests share the server's process.
            browser: {route: browser, use: [browser_navigate, browser_snapshot, browser_click, browser_type]}
