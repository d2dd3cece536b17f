version: v2
modules:
  - path: .
lint:
  use: [STANDARD]
breaking:
  use: [FILE, FIELD_NO_DELETE_UNLESS_NAME_RESERVED, FIELD_NO_DELETE_UNLESS_NUMBER_RESERVED]
  # buf cannot allow single removals, so crates/kernel/proto/tests/compatibility.rs has their exact list.
  except: [FIELD_NO_DELETE, MESSAGE_NO_DELETE, RPC_NO_DELETE]
