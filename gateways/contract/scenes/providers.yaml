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

"{id} answers, and sees a photo, with the settings of setup":
  for_each:
    # Release 0.6.0 has written only the sizes.
    - {id: claude-sonnet-5-5, stated: &sizes {context_tokens: 1000000, output_tokens: 8192}}
    - {id: claude-opus-5-6, stated: *sizes}
    - {id: claude-haiku-5-5, stated: *sizes}
    - {id: claude-sonnet-5-6, stated: {context_tokens: 1000000, output_tokens: 8192, images: true}}
  only: [telegram]
  slow: true
  agent: {provider: anthropic, model: "{id}", properties: "{stated}"}
  steps:
    - {say: Q1, read: A1, refusals: []}
    - {file: {kind: photo}, read: Good day!, models: ["{id}"], asked: '"type":"image"', refusals: []}

"a photo for the unknown model {id} goes to no other model":
  for_each:
    - {name: anthropic, id: claude-next}
    - {name: openai, id: gpt-next}
  only: [openclaw, telegram]
  slow: true
  agent: {provider: "{name}", model: "{id}"}
  steps:
    - {file: {kind: photo}, read: Good day!, models: ["{id}"]}

a bot at OpenAI hears voice notes without the key transcription:
  only: [telegram]
  slow: true
  agent: {provider: openai, model: gpt-6.1-terra, bot: {transcription: ""}}
  steps:
    - model: {hears: a table for quintuplets}
    - {file: {kind: voice}, read: Good day!, asked: a table for quintuplets}
