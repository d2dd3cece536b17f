# The facts that the page of the web chat gets beside the texts.
all:
  agent: {bot: {tools: [call_person], notice: A machine answers., web: {title: Cedar Café}}}
  needs: [FLEET_MODEL_ENTRY]
  only: [nanobot]
  channels: [web]
  ignores: A machine answers.

a visitor sees who writes, and leaves an address that only the owner reads:
  steps:
    - visitor: {op: about, gets: {look: {title: Cedar Café, notice: A machine answers.}}}
    - visitor: {op: contact, contact: &ada {name: Adelheid, address: ada@zeppelin.test}, gets: {is_stored: false}}
    - {hold: model, say: Q1, visitor: {op: read, gets: {messages: [{own: true}, {is_notice: true}], state: {is_writing: true}}}}
    - {release: model, read: A1, visitor: {op: read, gets: {state: {is_writing: false, waits: false}}}}
    - {request: ~renders Markdown, request_lacks: not render}
    - {model: {calls: {name: call_person, arguments: {}}}, say: Q2, read: A2, visitor: {op: read, gets: {state: {waits: true}}}}
    - visitor: {op: contact, contact: *ada, gets: {is_stored: true}}
    - {model: {}, say: Q3, read: A3, request_lacks: zeppelin|Adelheid, settle: true}
    - owner: {op: read, gets: {conversation: {guest_name: Adelheid, guest_address: ada@zeppelin.test}}}
    - {transcript: "~Contact: Adelheid, ada@zeppelin.test", owner: {op: say, text: Tonight, request_id: "1"}, read: Tonight}
    - {visitor: {op: read, gets: "~^(?!.*is_by_person)"}, owner: {op: take_over}}
    - {owner: {op: answer, text: Marta here, request_id: "2"}, read: Marta here}
    - visitor: {op: read, gets: {messages: '~Marta here[^}]*"is_by_person":true', state: {waits: false}}}
    - {say: Q4, visitor: {op: read, gets: {state: {is_writing: false, waits: true, address: ada@zeppelin.test}}}}
    - each: {of: 9, steps: [{visitor: {op: contact, contact: {name: "", address: "{it}@zeppelin.test"}, gets: {is_stored: true}}}]}
    - visitor: {op: contact, contact: *ada, gets: {is_stored: false, is_final: true}}
    - {owner: {op: erase}, home_lacks: [zeppelin, Adelheid]}

only the web chats expire at the age of their channel:
  steps:
    - {say: Q1 yesteryear, read: A1, chat: {text: Q2 evergreen, gets: ~A2}, settle: true}
    - visitor: {op: contact, contact: {name: "", address: ada@zeppelin.test}, gets: {is_stored: true}}
    - {start: {bot: {web: {forget_after_s: 1}}}, home_loses: [yesteryear, zeppelin], pause_s: 2, home_has: [evergreen]}
    - visitor: {op: read, gets: {messages: {length: 0}}}

a stored address and a delayed call are read again:
  steps:
    - {stop: SIGTERM, fixture: [nanobot-visitors-1, "{home}/.nanobot/inbox"], age_waits: 1000000000, start: {}}
    - visitor: {op: read, visitor: "51", gets: {state: {waits: true, name: Ada, address: ada@example.com}}}
    - report: {waiting_guests: 1, wait_ms: ">0"}
    - {stop: SIGTERM, write: ["{home}/.nanobot/inbox/waits.json", "{}"], start: {}}
