# A LiteLLM proxy behind a model route. The proxy uses a spare model while the first one fails.
#
# Needs LiteLLM on the nodes, and these values. The proxy's key keeps out other agents of its node:
#   python3 -m venv /opt/litellm && /opt/litellm/bin/pip install 'litellm[proxy]'
#   fleet-cluster secret set models/provider < provider-key.txt
#   fleet-cluster secret set models/spare < spare-key.txt
#   echo "sk-$(openssl rand -hex 32)" > proxy-key.txt
#   fleet-cluster secret set models/proxy < proxy-key.txt
#   fleet-cluster secret set shop/proxy < proxy-key.txt
fleets:
  models:
    secrets: [provider, spare, proxy]
    agents:
      litellm:
        runtime: exec
        secret_environment: { PROVIDER_KEY: provider, SPARE_KEY: spare, LITELLM_MASTER_KEY: proxy }
        environment: { LITELLM_LOCAL_MODEL_COST_MAP: "True" }
        files:
          litellm.yaml: |
            model_list:
              - model_name: large
                litellm_params:
                  model: openai/large
                  api_base: https://models.example.com/v1
                  api_key: os.environ/PROVIDER_KEY
              - model_name: spare
                litellm_params:
                  model: openai/small
                  api_base: https://spare.example.com/v1
                  api_key: os.environ/SPARE_KEY
            router_settings:
              num_retries: 0
              fallbacks: [{ large: [spare] }]
        command:
          - /bin/sh
          - -c
          - exec /opt/litellm/bin/litellm --host 127.0.0.1 --port "$PORT_BASE" --config litellm.yaml
        config:
          probe: { kind: tcp, start_timeout_s: 5m }
        wants: { memory_bytes: 1G }
  shop:
    models:
      main: { api: openai, agent: models/litellm, secret: proxy }
    tokens_per_day: 20000000
    agents:
      support: { runtime: openclaw, model: main/large, tokens_per_day: 5000000, network: internet }
