version: v2
modules:
  - path: .
lint:
  use: [STANDARD]
  ignore_only:
    # Two services offer `TailLogs` with the same messages, and older nodes call both.
    RPC_REQUEST_RESPONSE_UNIQUE: [fleet/internal/host/v1/host.proto]
breaking:
  use: [FILE]
