# An OpenClaw with a pinned plugin from npm, which keeps its memory at Mem0; see docs/guides/bots.md.
#
# The folder `npm` beside this file fixes each package by its checksum. The nodes must reach the npm registry.
#
# Needs your provider's address and model below, and two keys:
#   fleet-cluster secret set home/provider < key.txt
#   fleet-cluster secret set home/mem0 < mem0-key.txt
fleets:
  home:
    models:
      main: { api: openai, url: "https://models.example.com/v1", secret: provider }
    agents:
      assistant:
        runtime: openclaw
        model: main/large
        files:
          npm: { from: npm, gitignored: skip }
        # The plugin's library names a dozen databases as peers, which the hosted service does not need.
        build:
          inputs: [npm]
          command: |
            cp npm/package.json npm/package-lock.json "$FLEET_BUILD_DIR"
            cd "$FLEET_BUILD_DIR"
            npm ci --ignore-scripts --legacy-peer-deps --no-audit --no-fund
        secrets: [mem0]
        secret_environment: { MEM0_API_KEY: mem0 }
        environment: { MEM0_TELEMETRY: "false" }
        config:
          tools: { toolSearch: false }
          plugins:
            load: { paths: ["${FLEET_BUILD_DIR}/node_modules/@mem0/openclaw-mem0"] }
            slots: { memory: openclaw-mem0 }
            entries:
              # OpenClaw's own memory has tools with the same names.
              memory-core: { enabled: false }
              openclaw-mem0:
                enabled: true
                config:
                  mode: platform
                  baseUrl: https://api.mem0.ai
                  apiKey: ${MEM0_API_KEY}
                  userId: owner
                  # Mem0 gets only what the model passes to the plugin's tools.
                  autoCapture: false
                  autoRecall: false
