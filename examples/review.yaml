# A lead that hands jobs to a coder, and three reviewers with other programs and models.
#
# Needs the programs on the nodes, the addresses and models of your providers below, and their keys:
#   scripts/install --openclaw --runtime claude-code --runtime gemini-cli --runtime qwen-code --runtime kilo
#   fleet-cluster secret set dev/anthropic < anthropic-key.txt    # the same for dev/gemini and dev/openai
#
# Then:
#   job=$(fleet-cluster task submit dev/lead "Have the coder write a parser for dates, and show its patch.")
#   for reviewer in gemini qwen kilo; do
#     fleet-cluster task submit "dev/$reviewer" --after "$job" --wait "Review this patch."
#   done
fleets:
  dev:
    # The agents of this fleet may give tasks to each other.
    callers: [dev]
    models:
      anthropic: { api: anthropic, url: "https://anthropic.example.com", secret: anthropic }
      gemini: { api: gemini, url: "https://gemini.example.com", secret: gemini }
      openai: { api: openai, url: "https://openai.example.com/v1", secret: openai }
    tokens_per_day: 20000000
    agents:
      lead:
        runtime: openclaw
        model: openai/large
        description: plans jobs and hands them out
        # OpenClaw would otherwise show the tools of MCP servers only to a model that searches for them.
        config: { tools: { toolSearch: false } }
      coder: { runtime: claude-code, model: anthropic/large, description: writes patches }
      gemini: { runtime: gemini-cli, model: gemini/large, description: reviews the design of patches }
      qwen: { runtime: qwen-code, model: openai/large, description: reviews the tests of patches }
      kilo: { runtime: kilo, model: openai/large, description: reviews the security of patches }
