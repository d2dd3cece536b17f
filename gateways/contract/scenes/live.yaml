# A running bot takes the persona and the skills that its node writes.
all:
  only: [telegram]
  slow: {by: {nanobot: false, openclaw: true}}

each turn has exactly the latest persona and skills:
  gate: true
  for_each:
    - {audience: everyone, allow: [], writer: Ada, edits: 20}
    - {audience: everyone, allow: [files], writer: Ada, edits: 1}
    - {audience: me, allow: [], writer: owner, edits: 2}
  agent: {bot: {audience: "{audience}", allow: "{allow}"}}
  steps:
    - {guest: "{writer}", say: hi, read: Good day!, request_finds: [Marta, Marta]}
    - each:
        of: {by: {sample: 2, whole: "{edits}"}}
        steps:
          - {edit_bot: {persona: "You are PERSONA{it}."}, say: hi, read: Good day!}
          - request_finds: ['Marta|PERSONA\d+', "PERSONA{it}"]
    - each:
        of:
          - edit: {skills: {cakes: "---\nname: cakes\ndescription: SKILL1\n---\nCake costs 4."}}
            finds: ['Our prices|SKILL\d', SKILL1]
          - {edit: {skills: {}}, finds: ['Our prices|SKILL\d|read_skill']}
          - {edit: {}, finds: ['Our prices|SKILL\d', Our prices]}
        steps:
          - edit_bot: "{edit}"
          # OpenClaw notices skills after a moment, for which a node waits.
          - retry:
              times: {by: {nanobot: 0, openclaw: 10}}
              steps: [{say: hi, read: Good day!, request_finds: "{finds}"}]

a bot reads its first skill, and a running turn keeps its persona:
  only: [telegram, nanobot]
  steps:
    - {edit_bot: {skills: {}}, say: Q1, read: A1, request: {tools: null}}
    - edit_bot: {}
    - model: {calls: {name: read_skill, arguments: {path: menu/SKILL.md}}}
    - {hold: model, say: Q2, turns: {Q2: 1}, edit_bot: {persona: You are PERSONA1.}, release: model}
    - {read: A2, request: ~Tea costs 3, request_finds: ['Marta|PERSONA\d', Marta]}

a dream changes no stated persona:
  only: [telegram, nanobot]
  agent: {bot: {audience: me}}
  steps:
    - {edit_bot: {persona: You are PERSONA1.}, write: ["{workspace}/SOUL.md", You are PERSONA2.]}
    - {guest: owner, say: hi, read: Good day!, request_finds: ['Marta|PERSONA\d', PERSONA1]}
