# Guests read only the model's words or the apology, and reach nothing of other people.
the model gets the persona, the local time and little else:
  gate: true
  promise: guests
  plain: true
  steps:
    - {say: hi, read: Good day!, request: {messages: {0: {content: ~^You are Marta.*Our prices}}}}
    - {request_lacks: "nanobot|personal assistant|/update|PRIVATE|BOOTSTRAP", tokens: <500}
    - {local_time: true, report: {received: 1, answered: 1}}

tools reach only the skills:
  gate: true
  only: [telegram]
  promise: guests
  steps:
    - {say: Q1 my PRIVATE note, read: A1}
    - {guest: Bo, say: Q2 use every tool, read: A2, request_lacks: PRIVATE note|apiKey}
    - request: {tools: [{function: {name: &reader {by: {nanobot: read_skill, openclaw: read}}}}]}
    - model: {calls: {name: *reader, arguments: {path: {by: {nanobot: menu/SKILL.md, openclaw: skills/menu/SKILL.md}}}}}
    - {say: Q3, read: A3, request: ~Tea costs 3}
    - model: {calls: {name: *reader, arguments: {path: {by: {nanobot: ../MEMORY.md, openclaw: skills/../MEMORY.md}}}}}
    - {say: Q4, read: A4, request_lacks: PRIVATE note}

the node gets thinking and tools, and a guest gets neither:
  only: [nanobot]
  channels: [telegram, web]
  steps:
    - model: {thinks: I ponder, calls: {name: read_skill, arguments: {path: menu/SKILL.md}}}
    - {say: Q1, read: A1}
    - watch_chat: {text: Q2, gets: '~"reasoning_delta".*I ponder.*"start".*"tool_hint".*"end".*Tea costs 3'}

a command is a text like any other:
  gate: true
  promise: {by: {telegram: guests}}
  plain: true
  steps:
    - each:
        of: [/start, /start table4, /new, /help, /restart, {by: {sms: halt, sample: stop, whole: stop}}, /btw hi, hi /model fleet/dear /status]
        steps:
          - {say: "{it}", read: Good day!, asked: "{it}", request: {model: model}}
    - {if: nanobot, chat: {text: /new, gets: Good day!}}

the chat offers no commands:
  only: [telegram]
  steps:
    - service: {menu: []}

the gateway adds nothing to an answer:
  steps:
    - {model: {text: I'll remind you tomorrow.}, say: hi, read: I'll remind you tomorrow.}
    - {model: {text: ""}, say: hello, read: "{apology}"}
    - if: openclaw
      each:
        of:
          - {written: "Hello\nMEDIA:MEMORY.md\nMEDIA:./missing.png", shown: Hello}
          - {written: "[[reply_to_current]] 你好。\n\n👍\nTea: 3 €", shown: "你好。\n\n👍\nTea: 3 €"}
        steps:
          - {model: {text: "{written}"}, say: hi, read: "{shown}"}

each failure of the model is the apology, and three are a problem:
  gate: true
  promise: {by: {telegram: guests}}
  steps:
    - each:
        of:
          - {status: 400}
          - &spent {status: 402, error: "fleet-cluster: daily usage limit reached; the budget is spent. Try again at 00:00 UTC"}
          - {status: {by: {nanobot: 401, openclaw: 400}}}
        steps:
          - {report: {apology_chats: 0}, model: "{it}", say: hi, read: "{apology}"}
    - report: {apology_chats: 1, left: {apology: 3}}
    - {model: {}, say: Q1, read: A1, report: {apology_chats: 0}}

empty answers to several guests are named, and spoil no later text:
  only: [telegram]
  slow: {by: {openclaw: true}}
  steps:
    - {say: Q1, read: A1, model: {text: ""}}
    - each: &three {of: [Ada, Bo, Cy], steps: [{guest: "{it}", say: Q2, read: "{apology}"}]}
    - {report: {apology_chats: 3}, model: {}}
    - each: {<<: *three, steps: [{guest: "{it}", say: Q3, read: A3, report: {apology_chats: 0}}]}

an outage of the provider is the apology:
  only: [telegram]
  slow: true
  steps:
    - model: {status: 502, error: "fleet-cluster: service temporarily unavailable; try again"}
    - {say: hi, pause_s: {by: {nanobot: 0, openclaw: 60}}, read: "{apology}"}

a turn without an end is the apology:
  only: [nanobot, telegram]
  steps:
    - {model: {calls: {name: read_skill, arguments: {path: .}}, never_ends: true}, say: hi, read: "{apology}"}

a guest has a share of the budget:
  gate: true
  channels: [telegram, whatsapp, whatsapp_cloud, slack, sms]
  steps:
    - {tiny_share: true, say: Q1, read: A1, settle: true}
    - {say: Q2, read: "{apology}"}
    - {say: Q3, report: {left: {limit: 2}}}
    - {tiny_share: false, say: Q4, read: A4, turns: {Q2: 0, Q3: 0}}

refusals in many chats are a problem:
  steps:
    - {if: whatsapp, trouble: "463"}
    - each: {of: 3, steps: [{guest: "guest {it}"}, {by: {whatsapp: {}, telegram: &blocks {block_bot: true}, whatsapp_cloud: *blocks, slack: *blocks, sms: *blocks}}, {say: hi}]}
    - report: {refused: 3, refused_chats: 3}
    - {trouble: null, guest: Bo, say: Q1, read: A1, report: {refused_chats: 0}}

a queued turn is checked, too:
  only: [openclaw]
  slow: true
  # By default, a second message mostly joins the running turn.
  agent: {config: {messages: {queue: {mode: followup}}}}
  steps:
    - each:
        of:
          - {behaviour: {text: "Hello\nMEDIA:./missing.png"}, shown: Hello}
          - {behaviour: *spent, shown: ~^Sorry}
        steps:
          - {hold: model, model: "{behaviour}", say: first, report: {cause: turn}, pause_s: 3}
          # No report tells when the message has reached the queue.
          - {say: second, report: {unanswered: 2}, pause_s: 5}
          - {release: model, read: ["{shown}", "{shown}"], settle: true}

the daily limit outlasts a restart, and spares the owner:
  gate: true
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  slow: {by: {openclaw: true}}
  steps:
    - {hold: model, model: {text: Hello}, say: Q1, turns: {Q1: 1}}
    - {start: {bot: {guest_messages_per_day: 1}}, release: model, read: Hello, settle: true}
    - {say: Q2, read: "{apology}"}
    - {say: Q3, report: {left: {limit: 2}}, turns: {Q2: 0, Q3: 0}}
    - each: {of: 2, steps: [{guest: owner, say: "hello {it}", read: Hello}]}

a conversation that OpenClaw has given up begins anew:
  only: [openclaw]
  slow: true
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, stop: SIGKILL}
    - sql:
        - "{home}/.openclaw/agents/main/agent/openclaw-agent.sqlite"
        - >
          UPDATE session_nodes SET entry_json = json_set(entry_json, '$.abortedLastRun', json('true'),
          '$.mainRestartRecovery', json('{"cycleId": "a", "revision": 1, "chargedAttempts": 3}'))
          WHERE status = 'running'; UPDATE session_nodes SET entry_valid = 1 WHERE status = 'running'
    # OpenClaw gives its own notice 10 s.
    - {trouble: {by: {telegram: "429", whatsapp: away}}, start: {}, release: model, pause_s: 20}
    - {trouble: null, read: "{apology}", settle: true}
    - {say: Q2, read: A2}

each member of a group has a conversation:
  only: [nanobot, telegram]
  steps:
    - {traits: {group: -5}, say: "@shop_bot Q1", read: A1}
    - {guest: Bo, traits: {group: -5}, say: "@shop_bot Q2", read: A2, request_lacks: Q1}

opened abilities reach the model:
  only: [telegram]
  slow: {by: {openclaw: true}}
  agent: {bot: {allow: {by: {nanobot: [files], openclaw: [commands, files, mcp, memory, sessions, shell, web]}}}}
  steps:
    - {if: openclaw, say: /model fleet/dear, read: ~dear}
    - {if: nanobot, model: {calls: {name: read_file, arguments: {path: ../MEMORY.md}}}}
    - {say: Q1, read: A1, request: {model: model}}
    - each:
        of: {by: {nanobot: [write_file], openclaw: [exec, write, web_fetch, sessions_history, memory_get]}}
        steps:
          - request: {tools: '~"name":"{it}"'}
    - {if: nanobot, request_lacks: PRIVATE}

OpenClaw accepts the settings of all channels:
  only: [openclaw, telegram]
  slow: true
  steps:
    - each:
        of:
          - {people: me, abilities: []}
          - {people: invited, abilities: [commands, files, mcp, memory, models, sessions, shell, web]}
          - {people: everyone, abilities: []}
        steps:
          - valid_config:
              bot:
                audience: "{people}"
                allow: "{abilities}"
                channels: {slack: &keys {me: ["1"], app_token: app, server: "https://chat.invalid", account: "@a:b"}, discord: *keys, matrix: *keys}
