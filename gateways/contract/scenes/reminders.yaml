# OpenClaw offers guests no reminders.
a reminder belongs to its guest:
  only: [nanobot, telegram]
  promise: guests
  agent: {bot: {allow: [schedules], guest_messages_per_day: 3}}
  steps:
    # Each run counts against the limit.
    - {model: {calls: {name: cron, arguments: {action: add, message: Q2 quince, every_seconds: 2}}}, say: Q1, read: A1}
    - {model: {}, read: [A2, A2], json: [&jobs "{workspace}/cron/jobs.json", {jobs: [&skipped {state: {lastStatus: skipped}}]}]}
    - {keep: [job, jobs, 0, id], say: Q3, read: "{apology}", home_lacks: ['"telegram:cron"']}
    # Other guests can neither list nor remove it.
    - {guest: Eve, model: {calls: {name: cron, arguments: {action: list}}}, say: Q4, read: A4, request: ~No scheduled jobs}
    - {model: {calls: {name: cron, arguments: {action: remove, job_id: "{job}"}}}, say: Q5, read: A5}
    # A block ends a running job.
    - model: {hangs_at: medlar, calls: {name: cron, arguments: {action: add, message: medlar, every_seconds: 1}}}
    - {guest: Bo, say: Q6, read: A6, turns: {medlar: 1}, owner: {op: block}, json: [*jobs, {jobs: [*skipped, *skipped]}]}
    # Release 0.5.0 noted the sender of jobs as the guest, and nanobot keeps results while a service is down.
    - guest: Ada
      sql:
        - &sessions "{home}/.nanobot/sessions/*/sessions.sqlite3"
        - UPDATE sessions SET metadata = json_replace(metadata, '$.fleet_guest.guest', 'telegram:cron') WHERE key LIKE 'telegram:%'
    - sql:
        - "{home}/.nanobot/delivery/outbox.sqlite3"
        - UPDATE deliveries SET payload = json_object('content', 'quince', 'delivery', json_object('session_key', '{guest}'))
    - owner: {op: export, gets: {transcripts: [{conversation: {id: "{guest}"}}]}}
    - owner: {op: erase, guest: "telegram:cron", gets: {erased: 0}}
    - {owner: {op: erase, gets: {erased: 1}}, json: [*jobs, {jobs: [~medlar]}]}
    # The retention deletes a session, and leaves its jobs.
    - {guest: Bo, sql: [*sessions, "DELETE FROM messages WHERE session_key = '{guest}'; DELETE FROM sessions WHERE key = '{guest}'"]}
    - {owner: {op: erase}, home_lacks: [quince, medlar]}
