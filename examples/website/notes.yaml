# A web program with a login, at a host name of its own; see docs/guides/websites.md.
#
# Needs a domain (`fleet-cluster domain set`), a second name in the DNS, and a password:
#   fleet-cluster secret set web/password < password.txt
fleets:
  web:
    agents:
      notes:
        runtime: exec
        files:
          website.py: {from: website.py}
        command: [python3, website.py]
        secrets: [password]
        secret_environment: {PASSWORD: password}
        config: {probe: {kind: tcp}}
        host_names: {notes.example.com: 0}
