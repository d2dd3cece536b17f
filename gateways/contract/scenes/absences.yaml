# Messages that Slack and Discord send while the bot is away.

an event that has waited in the cluster gets its answer:
  channels: [slack]
  steps:
    - {traits: {waitedS: 3600}, say: Q1, read: A1, repeat: true, settle: true, turns: {Q1: 1}, report: {promised: true}}

an event that a starting gateway cannot take is asked for again:
  channels: [slack]
  steps:
    - {stop: SIGKILL, say: Q1, start: {}, read: A1, service: {final_statuses: null}}

the messages of an absence get their answers, once:
  channels: [discord]
  only: [openclaw]
  steps:
    - {report: {connected: true, promised: true}, say: Q1, read: A1, settle: true}
    - {guest: Bo, say: Q2, read: A2, settle: true, copy: true, cut: {}}
    - {say: Q3, guest: Ada}
    - {say: Q4, start: {}, read: A4}
    - {guest: Bo, read: A3, settle: true}
    # A new session without a restart.
    - {trouble: away, say: Q5, report: {connected: false}}
    - {lacks_history: true, trouble: null, report: {connected: true}, pause_s: 3}
    - {lacks_history: false, read: A5, settle: true, turns: {Q1: 1, Q2: 1, Q3: 1, Q4: 1, Q5: 1}}

a later message does not hide the missed ones:
  channels: [discord]
  only: [openclaw]
  slow: true
  steps:
    - {report: {connected: true}, say: Q1, read: A1, settle: true, stop: SIGKILL}
    - {say: Q2, lacks_history: true, start: {}, report: {connected: true}}
    - {say: Q3, read: A3, settle: true, stop: SIGKILL}
    - {lacks_history: false, start: {}, read: A2, settle: true, turns: {Q3: 1}}

an erased guest is not read again:
  channels: [discord]
  only: [openclaw]
  steps:
    - {report: {connected: true}, say: Q1, read: A1, settle: true, copy: true}
    - {say: Q2 kumquat, read: A2, settle: true, cut: {}, erasure_due: true}
    - {start: {}, report: {connected: true}, guest: Bo, say: Q3, read: A3, settle: true}
    - {turns: {Q2: 1}, home_lacks: [kumquat]}
