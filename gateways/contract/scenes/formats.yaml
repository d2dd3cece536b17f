# Property tests cover the formatters themselves. This scene covers the way to them.

dates, sums and phone numbers arrive as written, and a person's text as typed:
  channels: [telegram, whatsapp, whatsapp_cloud, slack, discord, sms]
  steps:
    - model: {text: "24. December\n6. January\n+ 49 30 1234\n2*3 and 4*5 for <name>"}
    - say: Q1
      read:
        by:
          discord: "24\\. December\n6\\. January\n\\+ 49 30 1234\n2\\*3 and 4\\*5 for <name>"
          slack: &escaped "24. December\n6. January\n+ 49 30 1234\n2*3 and 4*5 for &lt;name&gt;"
          telegram: *escaped
          whatsapp: &written "24. December\n6. January\n+ 49 30 1234\n2*3 and 4*5 for <name>"
          whatsapp_cloud: *written
          sms: *written
    - {settle: true, owner: {op: take_over}}
    - owner: {op: answer, text: "# 1\n- **5** `a` <b>[c](d.e)</b>", request_id: "1"}
      read:
        by:
          discord: "\\# 1\n\\- \\*\\*5\\*\\* \\`a\\` \\<b>\\[c](d.e)\\</b>"
          slack: &shown "# 1\n- **5** `a` &lt;b&gt;[c](d.e)&lt;/b&gt;"
          telegram: *shown
          whatsapp: &typed "# 1\n- **5** `a` <b>[c](d.e)</b>"
          whatsapp_cloud: *typed
          sms: *typed
    - transcript: ["guest: Q1", "~^bot: 24. December\n6. January\n\\+ 49", "~# 1\n- \\*\\*5"]
