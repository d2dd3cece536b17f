# Tests of the alerts: promtool test rules examples/monitoring/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a takeover of 45 seconds wakes nobody
    interval: 15s
    input_series:
      - { series: 'fleet_voters_up{instance="n1"}', values: 3x40 }
      - { series: 'fleet_agents{instance="n1",fleet="shop",state="starting"}', values: 0 38 20 9 0x36 }
    promql_expr_test:
      - { expr: 'max_over_time(ALERTS{alertstate="firing"}[10m])', eval_time: 10m, exp_samples: [] }
  - name: agents that stay away raise one alert, however many nodes report them
    interval: 1m
    input_series:
      - { series: 'fleet_agents{instance="n1",fleet="shop",state="pending"}', values: 2x10 }
      - { series: 'fleet_agents{instance="n2",fleet="shop",state="pending"}', values: 2x10 }
    alert_rule_test:
      - alertname: FleetAgentsAway
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, fleet: shop }
            exp_annotations:
              summary: Agents of fleet shop are not ready.
              command: fleet-cluster agent list shop
              guide: docs/guides/troubleshooting.md
  - name: no metrics at all count as no leader
    input_series: []
    promql_expr_test:
      - expr: count(ALERTS{alertname="FleetNoLeader",alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: "{}", value: 1 }]
