# llama.cpp serves a model as an agent; see docs/guides/models.md.
#
# Needs curl and llama.cpp on the nodes, and the address of a GGUF file in MODEL_URL.
fleets:
  models:
    agents:
      llama:
        runtime: exec
        environment:
          PATH: /opt/llama.cpp/bin
          MODEL_URL: https://models.example.com/model.gguf
        build:
          variables: [MODEL_URL]
          command: curl -fsSL --retry 3 --output "$FLEET_BUILD_DIR/model.gguf" "$MODEL_URL"
          timeout: 2h
        command:
          - sh
          - -c
          - exec llama-server --model "$FLEET_BUILD_DIR/model.gguf" --ctx-size 8192 --port "$PORT_BASE"
        config:
          probe: {kind: http, path: /health, start_timeout_s: 10m}
        wants: {memory_bytes: 1G}
        limits: {memory_bytes: 2G}
