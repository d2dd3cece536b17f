# Nothing stored ends a chat, or makes it dear. The node has these rules.
all:
  needs: [FLEET_MODEL_ENTRY]
  only: [telegram]

a refused photo spoils no later text:
  steps:
    - {say: Q1, read: A1}
    - {model: {refuses: "data:image/"}, file: {kind: photo, caption: Q2}, read: ~^(Sorry|A2)}
    - {say: Q3, read: A3}
    - {say: Q4, read: A4, request: ~Q1}

a filtered word spoils no later text in the format of {name}:
  for_each:
    - {name: chat completions, agent: {}, slow: false}
    - {name: Anthropic, agent: {provider: anthropic, model: claude-sonnet-4-6}, slow: true}
    - {name: responses, agent: {provider: openai, model: gpt-6.1-terra}, slow: true}
  agent: "{agent}"
  slow: "{slow}"
  steps:
    - {model: {refuses: rude}, say: Q1, read: A1}
    - {say: Q2 rude, read: "{apology}"}
    - each: {of: [3, 4, 5, 6], steps: [{say: "Q{it}", read: "A{it}"}]}
    - request: ~A5

a small context that nobody has stated spoils no text:
  steps:
    - model: &long_answers
        context_tokens: 900
        text: >-
          Thank you for asking. We open at eight and close at six, and the kitchen serves soup, bread and cake all day.
          The tables by the window are the quietest, and you may bring a dog. Please tell us if you cannot eat nuts,
          because we bake with almonds. We take cards and cash, and look forward to your visit.
    - each: {of: 10, steps: [{say: "Q{it}", read: ~^Thank you}]}
    - {request: ~Q9, request_lacks: 'Q1\b'}

a regular guest stays cheap:
  slow: true
  agent: {bot: {guest_messages_per_day: 1000, history_tokens: {by: {sample: 1000, whole: 6000}}}}
  steps:
    - model: {<<: *long_answers, context_tokens: 1000000}
    - each: {of: {by: {sample: 25, whole: 300}}, steps: [{say: "hi {it}", read: ~^Thank you}]}
    - by: {sample: {tokens: <2000, request: ~hi 21}, whole: {tokens: <8000, request: ~hi 270}}
