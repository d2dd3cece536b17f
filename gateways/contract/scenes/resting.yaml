# Plays Telegram's webhook, and what else a bot needs for `idle: stop`.
all:
  channels: [telegram]

Telegram goes from polling to the webhook and back:
  slow: {by: {nanobot: false, openclaw: true}}
  steps:
    - {say: Q1, read: A1, settle: true, stop: SIGTERM}
    - {say: Q2, start: {bot: {channels: {telegram: {webhook: "https://bots.example.com"}}}}}
    - {read: A2, settle: true, service: {last_webhook_call: setWebhook}}
    - {repeat: true, settle: true, turns: {Q2: 1}}
    - unsigned: {path: /telegram, body: "{}", headers: {content-type: application/json}, gets: "~^40[13]"}
    # Only the webhook can start a resting bot.
    - {stop: SIGTERM, service: {last_webhook_call: setWebhook}}
    - {say: Q3, start: {}, read: A3, settle: true, stop: SIGTERM}
    - {say: Q4, start: {bot: {channels: {telegram: {webhook: ""}}}}}
    - {read: A4, service: {last_webhook_call: deleteWebhook}}

a webhook leaves a lost voter within a minute:
  slow: true
  agent: &called
    # The default of each gateway.
    idle: {by: {openclaw: doze, nanobot: ""}}
    voters: [serving, serving, serving]
    bot: {channels: {telegram: {webhook: "https://bots.example.com:8443"}}}
  steps:
    - {say: Q1, read: A1, settle: true, service: {stated_address: null}}
    - timed: {limit_s: 60, steps: [{voters: [lost, no_leader, serving], say: Q2, read: A2}]}
    # Telegram would never resolve the name again.
    - {service: {stated_address: 127.0.0.13}, voters: [serving, serving, removed]}
    - {service: {stated_address: null}, say: Q3, read: A3}

a webhook comes back after Telegram has refused an address:
  slow: true
  agent: *called
  steps:
    - {voters: [lost, private, lost], say: Q1, service: {refused_addresses: 1}}
    - {voters: [lost, private, serving], read: A1, service: {refused_addresses: 1}}

a bot that rests ties its webhook to no voter:
  slow: true
  agent: {<<: *called, idle: {by: {openclaw: sleep, nanobot: stop}}}
  steps:
    - {say: Q1, read: A1, settle: true}
    - {voters: [lost, serving, serving], say: Q2, pause_s: 30, service: {stated_address: null, unacknowledged: 1}}
    - {voters: [serving, serving, serving], read: A2}

the gateway is busy until its answer has left, and names its next erasure:
  only: [nanobot]
  agent: {idle: stop, bot: {forget_after_s: 360000}}
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, idle: {busy: ~a message}}
    - {trouble: away, release: model, report: {cause: send}, idle: {busy: ~an answer}}
    - {trouble: null, read: A1, idle: {busy: null, job_in_s: ">3600"}}

a late start still runs a reminder:
  slow: true
  only: [nanobot]
  agent: {idle: stop, bot: {allow: [schedules]}}
  steps:
    - {model: {calls: {name: cron, arguments: {action: add, message: Q2, every_seconds: 8}}}, say: Q1, read: A1}
    - {model: {}, idle: {busy: null, job_in_s: "<9"}, stop: SIGTERM, pause_s: 8}
    # nanobot itself would wait for another 8 s.
    - {start: {}, pause_s: 4, owner: {op: erase, gets: {erased: 1}}, read: A2}
