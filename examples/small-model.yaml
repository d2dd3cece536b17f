# Granite 4.0 (350M) in llama.cpp, for a bot without an account; see docs/guides/models.md.
# The model calls tools, but is too small for real guests.
#
# Needs this command on each node: scripts/local-model /opt/fleet-cluster/local-model
fleets:
  models:
    agents:
      granite:
        runtime: exec
        environment:
          FOLDER: /opt/fleet-cluster/local-model
        command:
          - sh
          - -c
          - >-
            exec "$FOLDER/llama.cpp/bin/llama-server" --model "$FOLDER/granite.gguf" --alias granite
            --port "$PORT_BASE" --ctx-size 16384 --parallel 1 --cache-ram 256 --temp 0 --n-predict 512
            --threads 1 --offline --no-webui
        config:
          probe: {kind: http, path: /health, start_timeout_s: 5m}
        wants: {memory_bytes: 1G}
        limits: {memory_bytes: 2G}
