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

a silent model is the apology after two minutes:
  only: [telegram]
  needs: [FLEET_MODEL_ENTRY]
  steps:
    - {model: {hangs_at: Q1}, say: Q1, turns: {Q1: 1}}
    - {guest: Bo, model: {stalls_after: ""}, say: Q2, turns: {Q2: 1}}
    - {guest: Cy, model: {stalls_after: We open at}, say: Q3, turns: {Q3: 1}}
    # A repeated call would get an answer in place of the apology.
    - {model: {}, pause_s: 110}
    - each: {of: [Ada, Bo, Cy], steps: [{guest: "{it}", read: "{apology}"}]}
    - {turns: {"": 3}, say: Q4, read: A4}

a model thinks for seven minutes, if its route allows that:
  only: [telegram]
  agent: {timeout_s: 600}
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}}
    - {say: Q2, pause_s: 420, release: model, read: [A1, A2], turns: {"": 2}}

the service is away for five minutes:
  only: {by: {nanobot: {by: {whatsapp: [telegram]}}}}
  steps:
    - {hold: model, say: Q1, turns: {Q1: 1}, trouble: away, release: model, pause_s: 300}
    - {report: {cause: send, stalled_ms: ">200000"}, trouble: null, read: A1, turns: {Q1: 1}}
