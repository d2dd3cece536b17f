# Each provider of `setup` gets two turns with a tool: first through a route, and then directly.
"{name} gets the same requests through a route as directly":
  for_each:
    # Through a route, nanobot repeats no encrypted reasoning, because a fallback could not read it.
    - {name: openai, id: gpt-6.1-terra, differs: {by: {nanobot: [input, context_management, include], openclaw: []}}}
    - {name: anthropic, id: claude-sonnet-4-6, differs: []}
    # The node needs the counts of tokens, which OpenClaw asks only of some providers.
    - {name: gemini, id: gemini-3-flash, differs: &counts [stream_options]}
    - {name: openrouter, id: anthropic/claude-sonnet-5, differs: *counts}
    - {name: mistral, id: mistral-medium-latest, differs: []}
    - {name: groq, id: openai/gpt-oss-120b, differs: *counts}
    # OpenClaw sends the effort to DeepSeek through a plugin, which our installation lacks.
    - {name: deepseek, id: deepseek-flash, differs: [stream_options, reasoning_effort]}
    - {name: ollama, id: qwen3, differs: []}
    - {name: llama.cpp, id: qwen3, differs: []}
    - {name: lmstudio, id: qwen3, differs: []}
    - {name: vllm, id: qwen3, differs: []}
  only: [telegram]
  slow: true
  agent: {provider: "{name}", model: "{id}"}
  steps:
    - each:
        of: [false, true]
        steps:
          - {start: {direct: "{it}"}, guest: "direct {it}"}
          - model: {calls: {by: {nanobot: {name: read_skill, arguments: {path: menu/SKILL.md}}, openclaw: {name: read, arguments: {path: skills/menu/SKILL.md}}}}}
          - {say: Q1, read: A1, request: ~Tea costs 3}
          - {model: {}, say: Q2, read: A2, refusals: [], settle: true}
    - same_requests: {except: "{differs}"}
