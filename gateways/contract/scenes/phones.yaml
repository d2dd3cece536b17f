# SMS, and the channels that have keys in `bot` but no promise.
all:
  channels: [sms]

a repeated SMS gets one answer, and a forged one none:
  steps:
    - {say: "Q1 Zoë & 1+1 😀", read: A1, asked: "Zoë & 1\\+1 😀", repeat: true, settle: true, turns: {Q1: 1}}
    - {traits: {signsPort: true}, say: Q2, read: A2}
    - unsigned: {path: /sms, body: "From=%2B1&To=%2B15550099&MessageSid=SM1&Body=Q3", headers: {x-twilio-signature: AAAA}, gets: ~^403}
    - {unsigned: {path: /sms, body: "Body=Q3", gets: ~^403}, turns: {Q3: 0}}

only a person's message to the bot's number gets an answer:
  steps:
    - {send: {From: "22395", Body: Q1}, report: {left: {notice: 1}}}
    - {send: {To: "+15550098", Body: Q2}, settle: true}
    - send: {Body: Q3, NumMedia: "1", MediaContentType0: image/png}
    - {read: A3, asked: "image/.*cannot see", turns: {Q1: 0, Q2: 0}}

STOP silences the bot until START, also after the loss of the node:
  steps:
    - {say: Q1, read: A1, settle: true, forget_sends: true}
    - {say: Stop, settle: true, cut: {}, start: {}}
    - {say: Q2, report: {left: {blocked: 1}}, owner: {op: unblock}}
    - owner: {op: say, text: Offer, request_id: "1", gets: {message: ~opted out.*START}}
    - owner: {op: list, guest: "{guest}", gets: {conversations: [{preview: "[opted out] A1"}]}}
    - {service: {sends: 0}, say: START, report: {left: {notice: 1}}}
    - owner: {op: list, guest: "{guest}", gets: {conversations: [{preview: A1}]}}
    - {say: Q3, read: A3, turns: {Q2: 0, Stop: 0}}
    # These words are keywords only alone, and only after a STOP.
    - {say: "yes", read: Good day!}
    - {say: stop Q4, read: A4, settle: true, owner: {op: block}}
    - {say: STOP, settle: true}
    - {say: START, settle: true}
    - {say: Q5, report: {left: {blocked: 2}}}

a repeat of an earlier message undoes no STOP and no START:
  steps:
    - {send: &yes {MessageSid: SM1, Body: "yes"}, read: Good day!}
    - {send: &stop {MessageSid: SM2, Body: STOP}, settle: true}
    - {send: *yes, settle: true}
    - {say: Q1, report: {left: {blocked: 1}}}
    - {say: START, settle: true}
    - {send: *stop, settle: true}
    - {say: Q2, read: A2, report: {left: {repeat: 2}}}

the node learns of STOP and START, and an older HOME gets the STOP back:
  steps:
    - {say: Q1, read: A1, settle: true, lacks_leader: true}
    - {say: STOP, settle: true, stop: SIGTERM}
    - {lacks_leader: false, start: {}, reported: "~^PUT /home/opt-outs/[0-9a-f]{20}$", stop: SIGTERM}
    - {remove: "{home}/.nanobot/inbox/stopped.json", protection_due: opt_outs, start: {}, forget_sends: true}
    - {say: Q2, report: {left: {blocked: 1}}, turns: {Q2: 0}, service: {sends: 0}}
    - {say: START, reported: ~^DELETE /home/opt-outs/}
    - {say: Q3, read: A3, settle: true, stop: SIGTERM}
    - {fixture: [protections-1/unreported.json, "{home}/.nanobot/inbox/unreported.json"], start: {}}
    - reported: DELETE /home/opt-outs/0123456789abcdef0123

Twilio's refusal brings back a STOP that an older HOME lacks:
  steps:
    - {say: Q1, read: A1, settle: true}
    - {say: OptOut, settle: true, stop: SIGTERM}
    - {remove: "{home}/.nanobot/inbox/stopped.json", start: {}, forget_sends: true}
    - {say: Q2, report: {refused: 1}, home_has: [error 21610]}
    - {say: Q3, report: {left: {blocked: 1}}, service: {sends: 1}}
    - {say: START, report: {left: {notice: 1}}}
    - {say: Q4, read: A4, turns: {Q3: 0}}

a damaged list of opt-outs holds messages back, until it is repaired:
  steps:
    - {say: STOP, settle: true, stop: SIGKILL}
    - {rename: ["{home}/.nanobot/inbox/stopped.json", "{home}/sound.json"], write: ["{home}/.nanobot/inbox/stopped.json", "["]}
    - {start: {}, report: {damaged_file: .nanobot/inbox/stopped.damaged}, forget_sends: true}
    - {say: Q1, guest: Bo}
    - {say: Q2, pause_s: 3, turns: {"": 0}, service: {sends: 0, unacknowledged: 2}}
    - {rename: ["{home}/sound.json", "{home}/.nanobot/inbox/stopped.json"], remove: "{home}/.nanobot/inbox/stopped.damaged"}
    - {read: A2, report: {damaged_file: null, left: {blocked: 1}}, turns: {Q1: 0}}

a stored STOP stays in force:
  steps:
    - {stop: SIGKILL, fixture: [nanobot-sms-1, "{home}/.nanobot/inbox"], start: {}}
    - {send: {From: "+15550042", Body: Q1}, report: {left: {blocked: 1}}}

an SMS is plain, and each part of a long one arrives once:
  steps:
    - {model: {text: "**Tea** is [here](https://shop.test)"}, say: Q1, read: "Tea is here (https://shop.test)"}
    - {long_answer: [a, b], failures: [null, -20429], say: Q2, read: ["~^[a ]{1599}", "~^[b ]{1599}"]}
    - {long_answer: [😀], say: Q3, read: [~😀, ~😀]}

Twilio's errors are put into words:
  steps:
    - {failures: [30034], say: Q1, report: {refused: 1, account_fault: ~A2P.*30034}}
    - {failures: [-21608], say: Q2, report: {refused: 2, account_fault: ~trial}}
    # An answer from before the fault arrives late.
    - send: {MessageStatus: delivered, MessageSid: SM0, To: "+{number}"}
    - {settle: true, report: {account_fault: ~trial}}
    - {say: Q3, read: A3, report: {account_fault: null}}

another address at Twilio is named:
  ends_unsettled: true
  steps:
    - {report: {connected: true, account_fault: null}}
    - {start: {bot: {channels: {sms: {webhook: "https://other.test"}}}}, report: {connected: true, account_fault: ~webhook.*other.test}}

"a wrong {key} at Twilio is named":
  for_each: [{key: token, value: wrong}, {key: number, value: "+1555"}]
  ends_unsettled: true
  steps:
    - {start: {bot: {channels: {sms: {"{key}": "{value}"}}}}, report: {login_refused: true, connected: false}}

Signal keeps its guests apart, and knows the owner:
  channels: [signal]
  agent: {bot: {guest_messages_per_day: 1}}
  steps:
    - {say: Q1 quince, read: A1, report: {promised: false}}
    - {say: Q2, read: "{apology}", owner: {op: list, gets: {conversations: [{guest: "{guest}"}]}}}
    - {guest: Cy, owner: {op: block}, say: Q3, report: {left: {blocked: 1}}}
    - {guest: Di, traits: {group: -5}, say: /Q4}
    - {guest: Bo, say: Q5, read: A5, request_lacks: quince, turns: {Q3: 0, Q4: 0}}
    - each: {of: [6, 7], steps: [{guest: owner, say: "Q{it}", read: "A{it}"}]}

"Signal answers no stranger with the audience {people}":
  channels: [signal]
  for_each: [{people: me}, {people: invited}]
  agent: {bot: {audience: "{people}"}}
  steps:
    - {say: Q1, report: {left: {stranger: 1}}}
    - {guest: owner, say: Q2, read: A2, turns: {Q1: 0}}

Teams starts with its keys, and demands Microsoft's token:
  channels: [signal]
  agent: {bot: {channels: {msteams: {account: app, password: secret, tenant: tenant, me: [owner]}}}}
  steps:
    - unsigned: {path: /api/messages, body: '{"type": "message"}', gets: ~^401}
