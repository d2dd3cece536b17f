# The habits of small models reach no guest, and the operator reads their true cause.
all:
  only: [telegram]

a call of a tool that is written as text reaches no guest:
  steps:
    - each:
        of:
          - &call "<tool_call>\n{\"name\": \"search_knowledge\", \"arguments\": {\"query\": \"tea\"}}\n</tool_call>"
          - "Let me look.\n<function=bot__book>\n<parameter=seats>2</parameter>"
          - "[TOOL_CALLS]search_knowledge[ARGS]{\"query\": \"tea\"}"
          - "```json\n{\"name\": \"web_search\", \"parameters\": {\"query\": \"tea\"}}\n```"
          - "One moment: [search_knowledge(query=\"tea\")]"
        steps:
          - {model: {text: "{it}"}, say: hi, read: "{apology}"}
    - report: {apology_chats: 1}
    - {model: {text: &usual "Tea [large] costs < 4, and {\"name\": \"Ada\"} is JSON."}, say: hi, read: ~^Tea .large. costs}
    - {model: {text: *call}, chat: {text: hi, gets: {by: {nanobot: ~call of a tool as text, openclaw: ~couldn't generate}}}}
    - {model: {text: *usual}, chat: {text: hi, gets: *usual}}

# For OpenClaw, only the node names this cause.
a spent budget is no unpaid bill:
  only: [nanobot, telegram]
  steps:
    - model: {status: 402, error: "fleet-cluster: daily usage limit reached; the budget of agent shop/bot is spent: 9 of 5 tokens. Try again at 00:00 UTC"}
    - chat: {text: hi, gets: ~the budget of agent shop/bot is spent$}

a context that is too small is named with both sizes:
  needs: [FLEET_MODEL_ENTRY]
  steps:
    - model: {status: 400, error: "request (3375 tokens) exceeds the available context size (2048 tokens), try increasing it"}
    - {say: Q1, read: "{apology}", turns: {Q1: <3}, home_has: ["it has 2048 tokens, and the request needs about 3375"]}
    - {if: nanobot, chat: {text: hi, gets: "~too small: it has 2048 tokens, and the request needs about 3375"}}
    - {model: {}, say: Q2, read: A2}

a stated small context has room for a search:
  only: [nanobot, telegram]
  needs: [FLEET_MODEL_ENTRY]
  agent: {bot: {tools: [search_knowledge]}, properties: {context_tokens: 2048, output_tokens: 256}}
  steps:
    - {price_list: 50, model: {calls: {name: search_knowledge, arguments: {query: Item 7}}}}
    - {say: Q1, read: A1, request: "~Price: 7.50", turns: {Q1: 2}}

a long conversation in a stated small context keeps each question:
  only: [nanobot, telegram]
  needs: [FLEET_MODEL_ENTRY]
  agent: {bot: {history_tokens: 1024}, properties: {context_tokens: 2048, output_tokens: 256}}
  steps:
    - model: {context_tokens: 2048}
    - each:
        of: 8
        steps:
          - say: >-
              Q{it} We are a group of twelve, and would like to come on 3 May, 10 May or 17 May, at 18:00, 18:30 or 19:15.
              Four of us eat no meat, two no nuts, and one no gluten. Our budgets are 12.50, 17.80, 21.40, 25.90 and 31.20 a head.
              Please call 030 1234 5678, 030 8765 4321 or 0170 555 0199, and name the orders 48213, 48214, 48215, 48216 and 48217.
              We would take tables 4, 5, 6, 11, 12 or 14, and arrive by the buses 104, 147, 248 or 265, or by the trams 12, 21 or 50.
              The invoices 2027-0114, 2027-0115, 2027-0116, 2027-0117, 2027-0118, 2027-0119 and 2027-0120 are paid, as you can see.
            read: A{it}
            turns: {"Q{it}": 1}
    - {request: ~Q7, request_lacks: 'Q1\b'}
