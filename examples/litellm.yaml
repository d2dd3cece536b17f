# A LiteLLM proxy that gives all gateways one address for their models, and keeps the providers' keys away from them.
#
# Needs LiteLLM on the nodes, a node that receives requests at agents.example.com, see docs/guides/webhooks.md, and these
# values. The proxy's key keeps strangers out, because anybody can call a public path:
#   python3 -m venv /opt/litellm && /opt/litellm/bin/pip install 'litellm[proxy]'
#   fleet-cluster secret set models/provider < provider-key.txt
#   openssl rand -hex 32 > proxy-key.txt
#   fleet-cluster secret set models/proxy < proxy-key.txt
#   fleet-cluster secret set shop/proxy < proxy-key.txt
fleets:
  models:
    secrets: [provider, proxy]
    agents:
      litellm:
        runtime: exec
        secret_environment: { PROVIDER_KEY: provider, LITELLM_MASTER_KEY: proxy }
        environment:
          LITELLM_CONFIG: |
            model_list:
              - model_name: large
                litellm_params:
                  model: openai/large
                  api_base: https://models.example.com/v1
                  api_key: os.environ/PROVIDER_KEY
        command:
          - /bin/sh
          - -c
          - |
            printf %s "$LITELLM_CONFIG" >litellm.yaml
            exec /opt/litellm/bin/litellm --host 127.0.0.1 --port "$PORT_BASE" --config litellm.yaml
        public_paths: { /v1/chat/completions: 0 }
        wants: { memory_bytes: 1G }
  shop:
    secrets: [proxy]
    config:
      models:
        mode: replace
        providers:
          mine:
            baseUrl: https://agents.example.com/a/models/litellm/v1
            apiKey: { source: file, provider: fleet, id: /proxy }
            api: openai-completions
            models: [{ id: large, name: Large }]
      agents: { defaults: { model: { primary: mine/large } } }
      # Whoever chats with an agent can use its tools. These read no files and run no commands.
      tools: { profile: minimal, deny: [gateway] }
    agents:
      support: { runtime: openclaw }
