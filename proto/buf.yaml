version: v2
modules:
  - path: .
lint:
  use: [STANDARD]
  ignore_only:
    # Two services offer `TailLogs` with the same messages, and older nodes call both.
    RPC_REQUEST_RESPONSE_UNIQUE: [fleet/internal/host/v1/host.proto]
breaking:
  use: [FILE, FIELD_NO_DELETE_UNLESS_NAME_RESERVED, FIELD_NO_DELETE_UNLESS_NUMBER_RESERVED]
  # buf cannot allow single removals, so crates/proto/tests/compatibility.rs has their exact list.
  except: [FIELD_NO_DELETE, MESSAGE_NO_DELETE, RPC_NO_DELETE]
