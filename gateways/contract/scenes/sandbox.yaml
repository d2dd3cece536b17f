# crates/kernel/runner/tests/sandbox.rs tests the confinement and the limits of a single command.
all:
  only: [nanobot]
  channels: [telegram]
  agent: {bot: {allow: [sandbox]}}

a guest gets a file that is made from an upload, across a lost node:
  tolerates_repeats: true
  steps:
    - model: {calls: {name: run_command, arguments: {command: "cat *.txt $SKILLS/menu/* | tr a-z A-Z >'so loud'; ls"}}}
      file: {kind: text, name: my list.txt, text: quince, caption: Q1}
      read: A1
      asked: "this file is \\./my_list\\.txt"
      request: "~loud.*Exit code 0"
    - {settle: true, copy: true, cut: {}, start: {}, refuse: {method: sendDocument, status: 502, times: 1}}
    - {model: {calls: {name: send_file, arguments: {path: so loud}}}, say: Q2, read: ["~^\\[so loud\\] QUINCE.*TEA COSTS", A2]}
    - {guest: Eve, say: Q3, read: A3, request: "~has no such file"}
    - {model: {calls: {name: send_file, arguments: {path: ../../../config.json}}}, say: Q4, read: A4}
    - {request_finds: [has no such file, has no such file, has no such file]}
    - {model: {calls: {name: run_command, arguments: {command: "env; cat ../../*/files/* ../../../media/*/*"}}}, say: Q5, read: A5}
    - {request: "~SKILLS=", request_lacks: "quince|QUINCE|FLEET_|GATEWAY_"}
    # A second file of the same name replaces nothing.
    - model: {calls: {name: run_command, arguments: {command: "cat my_list.txt ??????-my_list.txt | tr a-z A-Z"}}}
      guest: Ada
      file: {kind: text, name: my list.txt, text: damson, caption: Q6}
      read: A6
      request: "~QUINCEDAMSON"
    - {home_has: [QUINCE], owner: {op: erase}, home_lacks: [quince, QUINCE]}

an erasure ends a running command:
  steps:
    - model: {calls: {name: run_command, arguments: {command: "while :; do echo medlar | tr a-z A-Z >>fruit; sleep 0.05; done"}}}
      say: Q1
    - {retry: {times: 200, steps: [{pause_s: 0.2, home_has: [MEDLAR]}]}}
    - {timed: {limit_s: 30, steps: [{owner: {op: erase}}]}, home_lacks: [MEDLAR]}

the model hears of a limit, and the folder goes on:
  steps:
    - {model: {calls: {name: run_command, arguments: {command: "echo kept >old; yes"}}}, say: Q1, read: A1}
    - {request: "~middle is left out.*printed more than 4 MiB"}
    - {model: {calls: {name: run_command, arguments: {command: "truncate -s 40M a b"}}}, say: Q2, read: A2, request: "~filled the folder"}
    - {model: {calls: {name: run_command, arguments: {command: "timeout 0.1 sleep 9; echo $? *"}}}, say: Q3, read: A3, request: "~124 old"}

an expiry takes the folder, even after the bot has lost its sandbox:
  slow: true
  steps:
    - {model: {calls: {name: run_command, arguments: {command: "echo sloe | tr a-z A-Z >fruit"}}}, say: Q1, read: A1}
    - {home_has: [SLOE], settle: true, pause_s: 2, start: {bot: {allow: [], forget_after_s: 1}}, home_loses: [SLOE]}
    - {model: {}, say: Q2, read: A2, request_lacks: "run_command|send_file"}

a group shares one folder, which goes with the erasure of a member:
  slow: true
  agent: {groups: [-1], bot: {allow: [sandbox]}}
  steps:
    - {model: {calls: {name: run_command, arguments: {command: "echo rowan | tr a-z A-Z >private"}}}, say: Q1, read: A1}
    - {model: {calls: {name: run_command, arguments: {command: "echo elder | tr a-z A-Z >shared"}}}, traits: {group: -1}, mention: Q2, read: A2}
    - {model: {calls: {name: run_command, arguments: {command: "cat *"}}}, guest: Bo, traits: {group: -1}, mention: Q3, read: A3}
    - {request: "~ELDER", request_lacks: ROWAN}
    - {model: {calls: {name: send_file, arguments: {path: shared}}}, mention: Q4, read: ["~ELDER", A4], settle: true}
    - {owner: {op: erase}, home_lacks: [ELDER], home_has: [ROWAN]}
