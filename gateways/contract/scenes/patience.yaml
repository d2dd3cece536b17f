# These scenes mostly wait.
all:
  slow: true

thirty guests write at once:
  only: [telegram]
  steps:
    - {say: hi, read: Good day!, settle: true, model: {delay_s: 5}}
    - timed:
        steps:
          - each: {of: 30, steps: [{guest: "guest {it}", say: "Q{it}"}]}
          - each: {of: 30, steps: [{guest: "guest {it}", read: "A{it}"}]}

a model thinks for seven minutes:
  only: [telegram]
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    - {say: Q2, pause_s: 420, release: model, read: [A1, A2], turns: {"": 2}}

the service is away for five minutes:
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, trouble: away, release: model, pause_s: 300}
    - {report: {cause: send, stalled_ms: ">200000"}, trouble: null, read: A1, turns: {Q1: 1}}
