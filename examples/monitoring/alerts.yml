# Alerts for Prometheus, see docs/guides/monitoring.md.
#
# Every node answers with the metrics of the whole cluster, so each rule takes the maximum of them.
groups:
  - name: fleet-cluster
    rules:
      - alert: FleetNoLeader
        expr: absent(fleet_voters_up)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node has a leader, or Prometheus reaches no node."
          command: "fleet-cluster status"
          guide: docs/guides/lost-quorum.md
      - alert: FleetNoSpareVoter
        expr: max(fleet_problems{reason="NO_SPARE_VOTER"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The loss of one more voter stops the cluster."
          command: "fleet-cluster node list"
          guide: docs/guides/install.md
      - alert: FleetAgentRunsTwice
        expr: max(fleet_problems{reason="AGENT_RUNS_TWICE"}) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: "An agent reports a second live session."
          command: "fleet-cluster status"
          guide: docs/guides/troubleshooting.md
      - alert: FleetFailoverPaused
        expr: max(fleet_problems{reason=~"MOVES_PAUSED|NODES_AWAITED"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Agents of lost nodes wait."
          command: "fleet-cluster status"
          guide: docs/guides/placement.md
      - alert: FleetAgentsAway
        expr: max by (fleet) (sum by (instance, fleet) (fleet_agents{state!~"ready|stopped"})) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Agents of fleet {{ $labels.fleet }} are not ready."
          command: "fleet-cluster agent list {{ $labels.fleet }}"
          guide: docs/guides/troubleshooting.md
      - alert: FleetCustomersUnserved
        expr: max by (reason) (fleet_problems{reason=~"AGENT_NOT_SERVING|AGENT_CHANNEL_DOWN|BUDGET_SPENT|ROUTE_BROKEN|MODEL_ENTRY_DOWN|WEBHOOKS_DOWN|NODE_COPIED"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has the problem {{ $labels.reason }}."
          command: "fleet-cluster status"
          guide: docs/reference/problems.md
      - alert: FleetNodeLost
        expr: max by (node) (fleet_node_up) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is lost."
          command: "fleet-cluster events --node {{ $labels.node }}"
          guide: docs/guides/troubleshooting.md
      - alert: FleetNoRoomForALoss
        expr: max by (resource) (fleet_headroom_ratio) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The agents would not fit after the loss of a node."
          command: "fleet-cluster placement show"
          guide: docs/guides/placement.md
      - alert: FleetSlowCommits
        expr: histogram_quantile(0.99, max by (le) (rate(fleet_commit_seconds_bucket[10m]))) > 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disks or the network of the voters are slow."
          command: "fleet-cluster doctor"
          guide: docs/guides/troubleshooting.md
      - alert: FleetDiskLow
        expr: max by (node, disk) (fleet_node_disk_free_ratio) < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk {{ $labels.disk }} of {{ $labels.node }} is nearly full."
          command: "fleet-cluster node get {{ $labels.node }}"
          guide: docs/guides/troubleshooting.md
      - alert: FleetWorkAtRisk
        expr: max by (reason) (fleet_problems{reason=~"HOME_.*|BACKUP_.*"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Copies or backups are old: {{ $labels.reason }}."
          command: "fleet-cluster status"
          guide: docs/guides/backup.md
      - alert: FleetOtherProblem
        expr: max by (reason) (fleet_problems{severity="warning",reason!~"HOME_.*|BACKUP_.*|NODE_FENCED"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has the problem {{ $labels.reason }}."
          command: "fleet-cluster status"
          guide: docs/reference/problems.md
