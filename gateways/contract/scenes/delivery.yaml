# Every agent with channels keeps these promises, also without the key `bot`.
all:
  agent: {bot: {by: {telegram: null, whatsapp: null}}, config: {by: {nanobot: {agents: {defaults: {maxToolIterations: 3}}}}}}
  # nanobot's library for WhatsApp acknowledges by itself, so that channel has no promise.
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}

the node gets an answer:
  only: [telegram]
  promise: answers
  steps:
    - chat: {text: Q1, gets: A1}

the node sends a photo:
  only: [telegram]
  promise: {by: {nanobot: images}}
  steps:
    - {chat: {text: Q1, with_photo: true, gets: A1}, asked: "data:image/"}

a turn without an end is a failure:
  only: [nanobot, telegram]
  promise: outcome
  steps:
    - model: {calls: {name: list_dir, arguments: {path: .}}, never_ends: true}
    - chat: {text: Q1, gets: ~tool calls}

a customer reads only the answer:
  gate: true
  promise: {by: {nanobot: telegram, openclaw: {by: {telegram: telegram-channel, whatsapp: whatsapp-channel}}}}
  plain: true
  steps:
    - {if: nanobot, model: {calls: {name: list_dir, arguments: {path: .}}}}
    - {say: Q1, read: A1}

the service forgets a message only after the copy:
  gate: true
  promise: {by: {nanobot: inbox, openclaw: {by: {telegram: telegram, whatsapp: whatsapp}}}}
  steps:
    - {hold: copy, traits: {damagedAttempts: 1}, say: Q1, pause_s: 2, service: {unacknowledged: 1}}
    - {release: copy, read: A1, report: {promised: true}}

"an answer outlasts the trouble {fault} without a second turn":
  for_each:
    - {fault: "502", seconds: 0, is_slow: false, part: {by: {nanobot: inbox, openclaw: delivery}}}
    - {fault: "429", seconds: 10, is_slow: true, part: null}
    - {fault: hang, seconds: 25, is_slow: true, part: null}
    - {fault: reset, seconds: 3, is_slow: true, part: null}
    - {fault: away, seconds: 10, is_slow: true, part: null}
  promise: "{part}"
  slow: "{is_slow}"
  tolerates_repeats: true
  steps:
    # OpenClaw shows a preview only of a long text.
    - {hold: model, model: {text: "A1, with the kind regards of your shop at the corner."}}
    - {say: Q1, turns: {Q1: 1}, report: {cause: turn}}
    - {trouble: "{fault}", release: model, report: {cause: send}, pause_s: "{seconds}"}
    - {model: {}, say: Q2, trouble: null, read: [~^A1, A2], turns: {Q1: 1, Q2: 1}}

a final refusal is counted:
  steps:
    - {block_bot: true, say: Q1}
    - {guest: Bo, say: Q2, read: A2, report: {refused: 1, unanswered: 0}}

a passing status is no refusal:
  only: [telegram]
  steps:
    - each:
        of: [409, 421, 425]
        steps:
          - {refuse: {method: sendMessage, status: "{it}", times: 1}, say: "Q{it}", read: "A{it}"}

an answer that always fails does not block its chat:
  only: [telegram]
  slow: true
  steps:
    - {refuse: {text: A1, status: 500}, say: Q1, report: {cause: send}}
    - {say: Q2, read: A2}
    - {refuse: {times: 0}, read: A1}

a follow-up does not swallow the previous answer:
  only: [nanobot, telegram]
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    - {say: Q2, folder: ["{home}/.nanobot/inbox/questions", [~json, ~json]], report: {unanswered: 2}}
    - {release: model, read: [A1, A2]}

an old and repeated press of a button gets one answer:
  only: [nanobot, telegram]
  steps:
    - refuse: {method: answerCallbackQuery, status: 400}
    - update: &press
        callback_query:
          id: "1"
          from: {id: "{number}", is_bot: false, first_name: Ada}
          chat_instance: "1"
          data: Q1
          message: {message_id: 1, date: 1, chat: {id: "{number}", type: private}}
    - {read: A1, update: *press}
    - {say: Q2, read: A2, turns: {Q1: 1}}

a repeated photo gets one answer, although only one download works:
  only: [nanobot, telegram]
  steps:
    - {refuse: {method: getFile, status: 400, times: 1}, file: {kind: photo, caption: Q1}, read: A1}
    - {replay: true, settle: true}
    - {say: Q2, read: A2, turns: {Q1: 1}}

messages wait while the disk takes no writes:
  only: [nanobot, telegram]
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, service: {unacknowledged: 0}}
    - {file_bytes_max: 0, release: model, guest: Bo, say: Q2, pause_s: 1}
    - {service: {unacknowledged: 1}, file_bytes_max: unlimited, read: A2}
    - {guest: Ada, read: A1}

stopped and ignored messages do not wait:
  only: [nanobot, telegram]
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    - {say: /stop, read: "~[Ss]topped"}
    - {guest: Bo, traits: {group: -19}, say: Q2}

a turn and then its answer outlast the loss of the node:
  gate: true
  promise: {by: {nanobot: inbox}}
  slow: {by: {openclaw: true}}
  # OpenClaw tells its customers of a resumed turn.
  ignores: &restart_notice ~restart
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, service: {unacknowledged: 0}}
    - {if: openclaw, copy: true}
    - {cut: {}, trouble: "429", model: {text: A1}, start: {}, turns: {"": 2}, report: {cause: turn}}
    - {release: model, report: {cause: send}}
    - {if: openclaw, report: {detail: {by: {slack: "~", telegram: &busy status 429, whatsapp: *busy, discord: *busy}}}, wakes_in_s: <60}
    - {pause_s: 1, cut: {}, trouble: null, start: {}, read: A1, turns: {"": 2}}

an answer outlasts a loss just before the outbox:
  only: [openclaw]
  slow: true
  ignores: *restart_notice
  steps:
    - {say: Q1, read: A1, settle: true}
    - {hold: model, say: Q2, turns: {Q2: 1}, model: {text: A2}, trouble: "429"}
    - {release: model, await_write: "{home}/.openclaw/fleet/outbox", copy: true}
    - {cut: {without: /fleet/outbox}, trouble: null, start: {}, read: A2}

a stop without a provider leaves the turn to the next process:
  only: [openclaw]
  slow: true
  ignores: *restart_notice
  steps:
    - {model: {status: 502}, say: Q1, turns: {Q1: ">0"}, stop: SIGTERM}
    - {model: {text: A1}, start: {}, read: A1}

a stop under load loses no message:
  gate: true
  slow: true
  steps:
    - each: {of: 4, steps: [{guest: "early {it}", say: "Q{it}"}]}
    - turns: {Q1: 1}
    - each: {of: 4, steps: [{guest: "late {it}", say: "Q{it}"}]}
    - {stop: SIGTERM, start: {}}
    - each: {of: 4, steps: [{guest: "early {it}", read: "A{it}"}, {guest: "late {it}", read: "A{it}"}]}

a rate limit at the start does not end the channel:
  only: [telegram]
  slow: {by: {openclaw: true}}
  steps:
    - {stop: SIGKILL, refuse: {method: ~getMe|deleteWebhook, status: 429, times: 1}, start: {}}
    - {say: Q1, read: A1}

any other error at the start does not end it either:
  only: [telegram]
  slow: true
  steps:
    - {stop: SIGKILL, refuse: {method: deleteWebhook, status: 409, times: 2}, start: {}}
    - {say: Q1, read: A1}

WhatsApp demands a newer client:
  only: [openclaw, whatsapp]
  steps:
    - {say: Q1, read: A1, settle: true, oldest_client: 2000000000, trouble: away}
    - {trouble: null, say: Q2, read: A2}

stored messages of all formats are resumed:
  only: [nanobot, telegram]
  ends_unsettled: true
  steps:
    - stop: SIGKILL
    - each: {of: [1, 2], steps: [{fixture: ["nanobot-inbox-{it}", "{home}/.nanobot/inbox"]}]}
    - {write: ["{home}/.nanobot/inbox/questions/0.json", "{"], start: {}}
    # Q108 has a stored answer, and Q110 is known as finished.
    - {turns: {Q7: 1, Q109: 1}, settle: true, anybody_read: [A7, A108, A109]}
    - turns: {"": 2}
    - {report: {damaged_file: ~/0.damaged$}, remove: "{home}/.nanobot/inbox/questions/0.damaged"}

a refused login is named:
  gate: true
  only: [telegram]
  promise: {by: {nanobot: health}}
  slow: {by: {openclaw: true}}
  ends_unsettled: true
  steps:
    - {stop: SIGKILL, refuse: {status: 401}}
    - {if: openclaw, start: {}}
    - if: nanobot
      start:
        config:
          channels:
            matrix: {enabled: true, allowFrom: ["*"], homeserver: "{matrix_url}", userId: "@bot:shop.test", accessToken: wrong}
            email:
              {enabled: true, allowFrom: ["*"], consentGranted: true, imapUseSsl: false, verifyDkim: false, verifySpf: false,
               imapHost: 127.0.0.1, imapPort: "{imap_port}", imapUsername: bot, imapPassword: wrong,
               smtpHost: 127.0.0.1, smtpPort: "{imap_port}", smtpUsername: bot, smtpPassword: wrong}
    - report: {login_refused: true}
    - {if: nanobot, report: {of: email, login_refused: true}}
    - {if: nanobot, report: {of: matrix, login_refused: true}, folder: ["{home}/.nanobot/matrix-store", ~FOUND.db]}

an unreadable message is named until the next one:
  only: [openclaw, whatsapp]
  slow: true
  steps:
    - {traits: {group: -1}, say: Q1}
    - {traits: {damagedAttempts: 1000}, say: Q2, report: {cause: unreadable, unanswered: 1}, pause_s: 10}
    - {traits: {}, file: {kind: photo, caption: Q3}, read: A3, turns: {Q1: 0}}
