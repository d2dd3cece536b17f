# Both ids are on one channel here. cluster-tests/tests/links.rs goes from Telegram to mail.
all:
  only: [nanobot]
  agent: {bot: {link_guests: true}}

a link holds once its notice is read, and its end leaves no copy:
  tolerates_repeats: true
  steps:
    - {say: Q1 marzipan, read: A1, keep_number: first}
    - {model: {calls: {name: link_chat, arguments: {}}}, say: Q2, read: ["~LINK-", A2], keep_code: code, request_lacks: "LINK-\\w"}
    - {model: {}, guest: Bo, say: "{code}", read: "~^Is this you: .*{first}", keep_code: code}
    - {settle: true, hold: copy, say: "{code}", json: ["{home}/.nanobot/inbox/links/guests.json", {groups: {length: 1}}]}
    - {pause_s: 1, report: {open: 1}, release: copy, read: "~now linked", cut: {}, start: {}}
    - {guest: Ada, read: "~now linked"}
    - {guest: Bo, say: Q3 nougat, read: A3, request: "~marzipan", request_lacks: "LINK-\\w"}
    - {guest: Eve, say: "{code}", read: "~wrong, used"}
    - {say: Q4, read: A4, request_lacks: "marzipan|nougat"}
    - {guest: Ada, say: Q5, read: A5, request: "~nougat"}
    - {say: UNLINK, read: "~not linked", guest: Bo}
    - {read: "~not linked", reported: PUT /home/unlinked, say: Q6}
    - {read: A6, request_lacks: marzipan, settle: true}
    - {guest: Ada, owner: {op: erase}, home_lacks: [marzipan]}

both codes outlast the loss of the node, and the notices of UNLINK a crash:
  gate: true
  slow: true
  channels: [telegram]
  tolerates_repeats: true
  steps:
    - {say: Q1 praline, read: A1}
    - {model: {calls: {name: link_chat, arguments: {}}}, say: Q2, read: ["~LINK-", A2], keep_code: code}
    - {model: {}, cut: {}, start: {}}
    - {guest: Bo, say: "{code}", read: "~^Is this you", keep_code: code, cut: {}, start: {}}
    - {say: "{code}", read: "~now linked"}
    - {say: Q3, read: A3, request: "~praline"}
    - {guest: Ada, read: "~now linked", settle: true}
    - {hold: copy, say: UNLINK, guest: Bo}
    - {read: "~not linked", stop: SIGKILL, release: copy, start: {}}
    - {guest: Ada, read: "~not linked"}

the owner reads no code in the message that meets the limit:
  slow: true
  channels: [telegram]
  agent: {bot: {link_guests: true, guest_messages_per_day: 1}}
  steps:
    - {say: Q1, read: A1}
    - {say: LINK-22222-22222, read: "{apology}"}
    - {transcript: ["guest: Q1", "bot: A1", "guest: LINK-…", "bot: {apology}"]}

an older HOME loses the link of an erased guest:
  slow: true
  channels: [telegram]
  steps:
    - {say: Q1 truffle, read: A1, keep_number: first}
    - {guest: Bo, say: Q2, read: A2}
    - {owner: {op: link, other: "telegram:{first}"}, read: "~now linked"}
    - {guest: Ada, read: "~now linked", settle: true, stop: SIGTERM, erasure_due: true, start: {}}
    - {guest: Bo, say: Q3, read: A3, request_lacks: truffle, home_lacks: [truffle]}
    - {json: ["{home}/.nanobot/inbox/links/guests.json", "~^(?!.*{first})"]}

a restored HOME ends its links and codes, once:
  slow: true
  channels: [telegram]
  steps:
    - {say: Q1 fudge, read: A1, keep_number: first}
    - {guest: Bo, say: Q2, read: A2}
    - {owner: {op: link, other: "telegram:{first}"}, read: "~now linked"}
    - {guest: Ada, read: "~now linked"}
    - {model: {calls: {name: link_chat, arguments: {}}}, say: Q3, read: ["~LINK-", A3], keep_code: code}
    - {model: {}, settle: true, stop: SIGTERM}
    - {write: ["{home}/.fleet-restored", ""], start: {}}
    - {guest: Bo, read: "~link them again"}
    - {say: Q4, read: A4, request_lacks: fudge}
    - {guest: Ada, read: "~link them again"}
    - {guest: Bo, say: "{code}", read: "~wrong, used"}
    - {owner: {op: link, other: "telegram:{first}"}, read: "~now linked"}
    - {guest: Ada, read: "~now linked", settle: true, stop: SIGTERM, start: {}}
    - {guest: Bo, say: Q5, read: A5, request: "~fudge"}
