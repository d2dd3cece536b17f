# An owner reads, takes over, blocks and erases conversations.
an owner reads and counts while the gateway sleeps:
  promise: {by: {telegram: guests}}
  steps:
    - {pause_s: 1, now: began, guest: Bo, model: {delay_s: 2}, say: Q1, read: A1}
    - model:
        delay_s: 2
        remark: {by: {openclaw: Let me look.}}
        calls: {by: {nanobot: {name: read_skill, arguments: {path: menu/SKILL.md}}, openclaw: {name: read, arguments: {path: skills/menu/SKILL.md}}}}
    - {now: later, guest: Ada, say: Q2, read: A2, settle: true, signal: SIGSTOP}
    - owner: {op: list, guest: "", limit: 1, gets: {conversations: [{guest: "{guest}", preview: A2}]}}
    - {keep: [page, next], owner: {op: list, guest: "", limit: 1, cursor: "{page}", gets: {conversations: [{preview: A1}]}}}
    - {if: telegram, owner: {op: read, gets: {conversation: {guest_name: Ada}}}}
    - owner: {op: read, limit: 1, gets: {messages: [{author: bot, text: A2}]}}
    - keep: [page, next]
    - owner: {op: read, cursor: "{page}", gets: {messages: [{author: guest, text: Q2}, {tool_calls: [{result: ~Tea costs 3}]}]}}
    - {owner: {op: read}, keep: [all, messages]}
    - owner: {op: export, gets: {transcripts: [{messages: "{all}"}]}}
    - owner:
        op: count
        periods: [{from_ms: "{began}", to_ms: 9000000000000}]
        gets: {accounts: {telegram: "@shop_bot"}, periods: [{guests: 2, messages: 2, answers: 2, median_answer_ms: ">2000"}]}
    - signal: SIGCONT

an answer of the owner shows whether it has arrived:
  steps:
    - {say: Q1, read: A1, settle: true, owner: {op: take_over}, trouble: "429"}
    - {owner: {op: answer, text: Late, request_id: "1"}, transcript: {2: "owner: Late (waiting)"}}
    - {trouble: null, read: Late, transcript: {2: "owner: Late"}, block_bot: true}
    - {owner: {op: answer, text: Never, request_id: "2"}, transcript: {3: "owner: Never (failed)"}}

a chat through the node is erased with its photo:
  only: [telegram]
  steps:
    - {chat: {text: Q1 xylophone, with_photo: true, gets: A1}, owner: {op: list, guest: "", gets: {conversations: {0: {guest: "~^api:"}}}}}
    - {keep: [caller, conversations, 0, guest], owner: {op: erase, guest: "{caller}"}, home_lacks: [xylophone, PHOTO]}

a takeover and a block outlast the loss of the node:
  gate: true
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  slow: {by: {openclaw: true}}
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    # No report tells when the message has reached the queue.
    - {say: Q2, report: {received: 2}, pause_s: 3}
    - owner: {op: answer, text: Early, request_id: "0", gets: {error: not_taken_over}}
    - {owner: {op: take_over}, report: {unanswered: 0, left: {taken_over: 2}}, release: model}
    - {owner: &answer {op: answer, text: Marta here, request_id: "1"}, read: Marta here, settle: true}
    - {guest: Bo, owner: {op: block}, copy: true, cut: {}}
    - {owner: {op: unblock, gets: {error: not_now}}, start: {bot: {guest_messages_per_day: 3}}}
    - {if: telegram, forget_typing: true}
    - {say: rudeness, report: {left: {blocked: 1}}, guest: Ada, owner: *answer}
    # These messages would pass the daily limit.
    - each: {of: [{by: {sms: halt, sample: stop, whole: stop}}, /new, a table for four], steps: [{say: "{it}", transcript: "~{it}"}]}
    - transcript: ["guest: Q1", "guest: Q2", "owner: Marta here", "~^guest: (stop|halt)$", "guest: /new", "guest: a table for four"]
    - {if: telegram, service: {typings: 0}}
    - {turns: {"": 1}, owner: {op: read, gets: {conversation: {is_taken_over: true}}}}
    - {model: {text: Again}, owner: {op: hand_back}, read: Again, request: ~Marta here.*a table for four, settle: true}
    - {say: Q3, read: Again}
    - {guest: Bo, owner: {op: list, gets: {total: 0}}}
    - {if: nanobot, home_lacks: [rudeness]}
    - {owner: {op: unblock}, say: Q4, read: Again, request_lacks: rudeness}

an owner is reminded of an open message, and a hand-back answers it:
  only: [telegram]
  needs: [FLEET_MODEL_ENTRY]
  steps:
    - {say: Q1, read: A1, settle: true, owner: {op: take_over}}
    - {say: Q2, owner: {op: list, gets: {conversations: [{preview: Q2, preview_author: guest}]}}}
    - {owner_reads: "~waits for a person: Ada. ", report: {waiting_guests: 1, wait_ms: ">0"}}
    - owner: {op: list, gets: {conversations: [{waits_since_ms: ">0"}]}}
    - {owner: {op: hand_back}, read: A2, settle: true, report: {waiting_guests: 0}}
    - owner: {op: list, gets: {conversations: [{preview: A2, preview_author: bot}]}}

a damaged list of blocks holds messages back, until the owner has blocked again:
  slow: {by: {openclaw: true}}
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  steps:
    - {guest: Bo, owner: {op: block}, stop: SIGKILL}
    - {if: openclaw, remove: "{home}/.openclaw/fleet/blocks"}
    - write: [{by: {nanobot: "{home}/.nanobot/inbox/controls.json", openclaw: "{home}/.openclaw/fleet/blocks/1.json"}}, "{"]
    - {start: {}, report: &named {damaged_file: {by: {nanobot: .nanobot/inbox/controls.damaged, openclaw: .openclaw/fleet/blocks/1.json}}}}
    - {say: Q1, guest: Ada}
    - {say: Q2, pause_s: 5, turns: {"": 0}}
    # A message outlasts more starts than one that ends its gateway would get.
    - {if: telegram, service: {unacknowledged: 0}, report: {unanswered: 2}}
    - each: {of: {by: {nanobot: {by: {telegram: 5, whatsapp_cloud: 1, slack: 1, web: 1, sms: 1}}, openclaw: 1}}, steps: [{stop: SIGKILL, start: {}, report: *named}, {if: telegram, report: {unanswered: 2}}]}
    - {guest: Bo, owner: {op: block}, report: *named}
    - remove: {by: {nanobot: "{home}/.nanobot/inbox/controls.damaged", openclaw: "{home}/.openclaw/fleet/blocks/1.json"}}
    # A service can repeat its message after a kill, and the repeat counts as blocked, too.
    - {guest: Ada, read: A2, report: {damaged_file: null, left: {blocked: ">0"}}, turns: {Q1: 0}}

an unreadable list of takeovers holds messages back, until it can be read:
  slow: {by: {openclaw: true}}
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  steps:
    - {say: Q1, read: A1, settle: true, owner: {op: take_over}, stop: SIGKILL}
    - unreadable: {by: {nanobot: "{home}/.nanobot/inbox/controls.json", openclaw: "{home}/.openclaw/fleet/takeovers"}}
    - {start: {}, report: {damaged_file: "~(controls|takeovers/.*).json$"}}
    - {if: nanobot, owner: {op: block, gets: {message: ~rename it}}}
    - {say: Q2, guest: Bo}
    - {say: Q3, pause_s: 5, turns: {"": 1}, release: files}
    - {read: A3, report: {damaged_file: null, left: {taken_over: 1}}}
    - {guest: Ada, transcript: ["guest: Q1", "bot: A1", "guest: Q2"], owner: {op: hand_back}, read: A2}

an owner reads a message once, although its turn has run again:
  only: [nanobot]
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, copy: true, cut: {}, start: {}}
    - {turns: {Q1: 2}, owner: {op: take_over}, release: model}
    - {owner: {op: answer, text: Marta here, request_id: "1"}, read: Marta here}
    - transcript: ["guest: Q1", "owner: Marta here"]

an erasure takes all of one guest, and nothing of another:
  gate: true
  agent: &invited {bot: {audience: invited}}
  slow: {by: {openclaw: true}}
  steps:
    - {say: /start, stranger: admit, report: {left: {stranger: 1}}}
    - {say: Q1 neighbour, read: A1}
    - {guest: Zebulon, say: "May I?", stranger: admit}
    - {file: {kind: photo, caption: Q2 quixotry}, read: A2, settle: true}
    # One answer waits in the outbox, one turn runs, and one message waits for its turn.
    - {model: {text: quixotry}, trouble: "429", say_often: quixotry, report: {cause: send}}
    - {hold: model, say: Q3 quixotry, turns: {Q3: 1}}
    - {say: "quixotry?", pause_s: 3, home_has: [quixotry]}
    - {if: nanobot, owner: {op: erase, guest: "telegarm:1", gets: {error: refused}}}
    - {owner: {op: erase, gets: {erased: 1}}, home_lacks: [quixotry, PHOTO]}
    - {if: telegram, home_lacks: [Zebulon]}
    - {if: openclaw, home_lacks: [Zebulon]}
    - {model: {}, trouble: null, release: model, guest: Ada, say: Q4, read: A4, request: ~neighbour}
    - {guest: Zebulon, say: quixotry, stranger: waits, owner: {op: erase, gets: {erased: 0}}}
    - {say: "May I?", stranger: admit}
    - {say: Q5, read: A5, request_lacks: quixotry, settle: true, home_lacks: [quixotry], owner: {op: erase}}

an older HOME loses an erased guest before the first turn:
  gate: true
  slow: {by: {openclaw: true}}
  ends_unsettled: true
  steps:
    - {say: Q1 neighbour, read: A1}
    - {guest: Zebulon, say: Q2 quixotry, read: A2, settle: true}
    # The HOME has a running turn, and the guest's next message waits at the service.
    - {hold: model, say: Q3 quixotry, turns: {Q3: 1}, service: {unacknowledged: 0}}
    - {stop: SIGKILL, release: model, home_has: [quixotry], erasure_due: true, say: Q4 anew}
    - {start: {}, read: A4, request_lacks: quixotry, turns: {Q3: 1}, settle: true}
    # A crash has come after the rows of another guest were deleted, and before the file was rewritten.
    - stop: SIGTERM
      home_lacks: [quixotry]
      sql:
        - {by: {nanobot: "{home}/.nanobot/sessions/*/sessions.sqlite3", openclaw: "{home}/.openclaw/state/openclaw.sqlite"}}
        - PRAGMA secure_delete = OFF; CREATE TABLE gone AS SELECT replace(hex(zeroblob(99999)), '00', 'remnant'); DROP TABLE gone
    - {if: nanobot, write: ["{home}/.nanobot/inbox/scrub-due", ""]}
    - {home_has: [remnantremnant], fixture: [erasures-1, "{home}"], start: {}, home_loses: [remnantremnant]}
    - transcript: ["guest: Q4 anew", "bot: A4"]
    - {guest: Ada, say: Q5, read: A5, request: ~neighbour}
    # A kill right after the send would repeat the answer in the next scene.
    - {if: nanobot, settle: true}

an older HOME gets the later blocks, also of a guest whom it does not know:
  channels: [telegram]
  steps:
    - {say: Q1, read: A1, settle: true, stop: SIGTERM}
    - {guest: Bo, protection_due: blocks, say: Q2 rudeness}
    - {start: {}, report: {left: {blocked: ">0"}}, turns: {Q2: 0}}
    - {guest: Ada, say: Q3, read: A3, settle: true}
    # The block is an ordinary one from now on.
    - {guest: Bo, owner: {op: unblock}, stop: SIGTERM, start: {}}
    - {say: Q4, read: A4, request_lacks: rudeness}

an empty HOME starts although an erasure is due:
  channels: [telegram]
  slow: {by: {openclaw: true}}
  steps:
    - stop: SIGTERM
      rename: [&state {by: {nanobot: "{home}/.nanobot", openclaw: "{home}/.openclaw"}}, "{home}.aside"]
      erasure_due: true
    - {start: {}, say: Q1, read: A1, settle: true}
    - {stop: SIGTERM, start: {}, transcript: ["guest: Q1", "bot: A1"]}
    # Later scenes need the skills, and the link to WhatsApp.
    - {stop: SIGTERM, remove: *state, rename: ["{home}.aside", *state], start: {}}

an old conversation is forgotten, and its guest stays admitted:
  agent: *invited
  slow: {by: {openclaw: true}}
  steps:
    - {say: "May I?", stranger: admit}
    - {say: Q1 yesteryear, read: A1, settle: true}
    - {if: openclaw, start: {bot: {forget_after_s: 3600}}, wakes_in_s: ">3600"}
    - {if: openclaw, wakes_in_s: <86401, owner: {op: list, gets: {total: 1}}}
    - {start: {bot: {forget_after_s: 5}}, home_loses: [yesteryear]}
    - {say: Q2, read: A2, request_lacks: yesteryear}

a bot for its owner apologises and erases, too:
  only: [telegram]
  agent: {bot: {audience: me}}
  slow: true
  steps:
    - {guest: owner, say: Q1 soliloquy, read: A1}
    - {model: {status: 400}, say: Q2, read: "{apology}", owner: {op: take_over}}
    - {owner: {op: answer, text: Myself, request_id: "1"}, read: Myself, settle: true}
    - {owner: {op: erase, gets: {erased: ">0"}}, model: {}, say: Q3, read: A3, request_lacks: soliloquy}
    - {if: openclaw, home_lacks: [soliloquy]}
