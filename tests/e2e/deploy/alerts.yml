# For `promtool test rules`. Each alert fires at its time and no earlier, and not for the healthy series beside it.
rule_files: [../../../examples/deploy/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'qmesh_service_ready_ratio{qmesh_service="s"}', values: 1 1 stale }
      - { series: 'qmesh_service_in_use_ratio{qmesh_service="s"}', values: 1 1 stale }
      - { series: 'qmesh_service_ready_ratio{qmesh_node="b",qmesh_service="t"}', values: 1+0x9 }
      - { series: 'qmesh_service_in_use_ratio{qmesh_node="a",qmesh_service="t"}', values: 0+0x9 }
      - { series: 'qmesh_service_in_use_ratio{qmesh_node="b",qmesh_service="t"}', values: 1+0x9 }
    alert_rule_test:
      - { alertname: QmeshNoInstanceInUse, eval_time: 2m }
      - alertname: QmeshNoInstanceInUse
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, qmesh_service: s }
            exp_annotations: { summary: "s has no instance in use. Start or undrain one." }
  - interval: 1m
    input_series:
      - { series: 'rpc_client_call_duration_seconds_count{rpc_method="s/bad",rpc_response_status_code="ok"}', values: 0+90x9 }
      - { series: 'rpc_client_call_duration_seconds_count{rpc_method="s/bad",rpc_response_status_code="unavailable"}', values: 0+10x9 }
      - { series: 'rpc_client_call_duration_seconds_count{rpc_method="s/erring",rpc_response_status_code="service_error"}', values: 0+99x9 }
      - { series: 'rpc_client_call_duration_seconds_count{rpc_method="s/erring",rpc_response_status_code="unavailable"}', values: 0+1x9 }
      - { series: 'rpc_client_call_duration_seconds_count{rpc_method="_OTHER",rpc_response_status_code="unknown_method"}', values: 0+9x9 }
    alert_rule_test:
      - { alertname: QmeshCallsFail, eval_time: 5m }
      - alertname: QmeshCallsFail
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, rpc_method: s/bad }
            exp_annotations: { summary: "Over 5% of the calls of s/bad end in a mesh failure, not counting service errors. Run `qmesh doctor`." }
      - { alertname: QmeshMostCallsFail, eval_time: 5m }
      - alertname: QmeshMostCallsFail
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, rpc_method: s/erring }
            exp_annotations: { summary: "Over half of the calls of s/erring fail, counting service errors. Run `qmesh trace --outcome failed`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_node_locked_out_ratio{qmesh_node="a"}', values: 1 1 }
      - { series: 'qmesh_node_locked_out_ratio{qmesh_node="b"}', values: 1 0 }
    alert_rule_test:
      - { alertname: QmeshNodeLockedOut, eval_time: 0m }
      - alertname: QmeshNodeLockedOut
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, qmesh_node: a }
            exp_annotations: { summary: "a lacks its policy or revocations, and refuses all calls. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_policy_number{qmesh_node="a"}', values: 7 0 0 0 0 }
      - { series: 'qmesh_policy_number{qmesh_node="b"}', values: 7 7 7 0 0 }
    alert_rule_test:
      - { alertname: QmeshPolicyForgotten, eval_time: 3m }
      - alertname: QmeshPolicyForgotten
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "The mesh has an older policy than before. Run `qmesh doctor` where the CA is." }
  - interval: 1m
    input_series:
      - { series: 'up{job="qmesh",instance="a"}', values: 0 0 0 }
      - { series: 'up{job="qmesh",instance="b"}', values: 0 1 0 }
      - { series: 'up{job="other"}', values: 0 0 0 }
    alert_rule_test:
      - { alertname: QmeshNodeDown, eval_time: 1m }
      - alertname: QmeshNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: qmesh, instance: a }
            exp_annotations: { summary: "a does not respond. Check its process." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_service_ready_ratio{qmesh_node="a",qmesh_service="s"}', values: 0+0x5 }
      - { series: 'qmesh_service_ready_ratio{qmesh_node="b",qmesh_service="s"}', values: 0 0 1+0x3 }
    alert_rule_test:
      - { alertname: QmeshServiceNotReady, eval_time: 4m }
      - alertname: QmeshServiceNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a, qmesh_service: s }
            exp_annotations: { summary: "s is not ready on a. Run `qmesh health` there." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_service_queue_depth{qmesh_node="a",qmesh_service="s"}', values: 95+0x5 }
      - { series: 'qmesh_service_queue_depth{qmesh_node="b",qmesh_service="s"}', values: 80+0x5 }
      - { series: 'qmesh_service_queue_limit{qmesh_node="a",qmesh_service="s"}', values: 100+0x5 }
      - { series: 'qmesh_service_queue_limit{qmesh_node="b",qmesh_service="s"}', values: 100+0x5 }
    alert_rule_test:
      - { alertname: QmeshQueueNearlyFull, eval_time: 4m }
      - alertname: QmeshQueueNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a, qmesh_service: s }
            exp_annotations: { summary: "The queue of s on a is nearly full. Run `qmesh top`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_policy_number{qmesh_node="a"}', values: 7 7 7 7 }
      - { series: 'qmesh_policy_number{qmesh_node="b"}', values: 7 8 8 8 }
    alert_rule_test:
      - { alertname: QmeshPolicyDiffers, eval_time: 2m }
      - alertname: QmeshPolicyDiffers
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a }
            exp_annotations: { summary: "a obeys an older policy. Run `qmesh policy status`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_canary_state{qmesh_node="a",qmesh_service="s",qmesh_version="2",qmesh_state="aborted"}', values: _ 1 }
      - { series: 'qmesh_canary_state{qmesh_node="a",qmesh_service="t",qmesh_version="2",qmesh_state="running"}', values: 1+0x70 }
    alert_rule_test:
      - { alertname: QmeshCanaryAborted, eval_time: 0m }
      - alertname: QmeshCanaryAborted
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_service: s, qmesh_version: 2 }
            exp_annotations: { summary: "The canary 2 of s was aborted. Run `qmesh canary status`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_canary_state{qmesh_node="a",qmesh_service="s",qmesh_version="2",qmesh_state="waiting"}', values: 1+0x30 }
      - { series: 'qmesh_canary_state{qmesh_node="a",qmesh_service="t",qmesh_version="2",qmesh_state="running"}', values: 1+0x70 }
    alert_rule_test:
      - { alertname: QmeshCanaryWaits, eval_time: 29m }
      - alertname: QmeshCanaryWaits
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_service: s, qmesh_version: 2 }
            exp_annotations: { summary: "The canary 2 of s does not advance. Run `qmesh canary status`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_service_drained_ratio{qmesh_node="a",qmesh_service="s"}', values: 1+0x240 }
      - { series: 'qmesh_service_drained_ratio{qmesh_node="b",qmesh_service="s"}', values: 1+0x60 0+0x180 }
    alert_rule_test:
      - { alertname: QmeshDrainLasts, eval_time: 239m }
      - alertname: QmeshDrainLasts
        eval_time: 240m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a }
            exp_annotations: { summary: "a or one of its services is still drained. Stop it, or run `qmesh undrain`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_policy_faults', values: 0 1+0x60 }
    alert_rule_test:
      - { alertname: QmeshFaultsInjected, eval_time: 60m }
      - alertname: QmeshFaultsInjected
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "The policy still injects faults. Run `qmesh policy status`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_certificate_expiry_seconds{qmesh_node="a"}', values: 500000+0x60 }
      - { series: 'qmesh_certificate_expiry_seconds{qmesh_node="b"}', values: 700000+0x60 }
    alert_rule_test:
      - { alertname: QmeshCertificateExpires, eval_time: 59m }
      - alertname: QmeshCertificateExpires
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a }
            exp_annotations: { summary: "The certificate of a expires within a week. Renew it." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_callers_stale{qmesh_node="a",qmesh_source="tokens"}', values: 1+0x5 }
      - { series: 'qmesh_callers_stale{qmesh_node="b",qmesh_source="tokens"}', values: 0+0x5 }
    alert_rule_test:
      - { alertname: QmeshCallersStale, eval_time: 4m }
      - alertname: QmeshCallersStale
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a, qmesh_source: tokens }
            exp_annotations: { summary: "a cannot reload its tokens, so removed ones stay valid. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_state_failures_total{qmesh_node="a",qmesh_service="s"}', values: 0+1x6 }
      - { series: 'qmesh_state_failures_total{qmesh_node="b",qmesh_service="s"}', values: 0 1+0x5 }
    alert_rule_test:
      - { alertname: QmeshStoreFails, eval_time: 5m }
      - alertname: QmeshStoreFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a, qmesh_service: s }
            exp_annotations: { summary: "The store of s fails on a. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_findings{qmesh_node="a",qmesh_kind="all_calls_fail"}', values: 1 2 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="all_calls_fail"}', values: 1 0 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="crash_loop"}', values: 1 1 1 }
    alert_rule_test:
      - { alertname: QmeshAllCallsFail, eval_time: 1m }
      - alertname: QmeshAllCallsFail
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, qmesh_node: a }
            exp_annotations: { summary: "A service on a fails every call. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_findings{qmesh_node="a",qmesh_kind="growing_backlog"}', values: 1 2 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="growing_backlog"}', values: 1 0 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="crash_loop"}', values: 1 1 1 }
    alert_rule_test:
      - { alertname: QmeshBacklogGrows, eval_time: 1m }
      - alertname: QmeshBacklogGrows
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a }
            exp_annotations: { summary: "A mailbox on a keeps growing. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_findings{qmesh_node="a",qmesh_kind="hot_key"}', values: 1 2 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="hot_key"}', values: 1 0 1 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="crash_loop"}', values: 1 1 1 }
    alert_rule_test:
      - { alertname: QmeshHotKey, eval_time: 1m }
      - alertname: QmeshHotKey
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a }
            exp_annotations: { summary: "Calls queue up at one entity on a. Run `qmesh doctor`." }
  - interval: 1m
    input_series:
      - { series: 'qmesh_findings{qmesh_node="a",qmesh_kind="crash_loop"}', values: 0 1 0+0x12 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="crash_loop"}', values: 0 1 0+0x12 }
      - { series: 'qmesh_findings{qmesh_node="b",qmesh_kind="hot_key"}', values: 1+0x14 }
    alert_rule_test:
      - { alertname: QmeshCrashLoop, eval_time: 0m }
      - alertname: QmeshCrashLoop
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "A node keeps dying. Run `qmesh history`." }
      - { alertname: QmeshCrashLoop, eval_time: 12m }
  - interval: 1m
    input_series:
      - { series: 'qmesh_export_failing_ratio{qmesh_node="a",qmesh_signal="traces"}', values: 1+0x5 }
      - { series: 'qmesh_export_failing_ratio{qmesh_node="b",qmesh_signal="traces"}', values: 1 1 0 1 1 1 }
    alert_rule_test:
      - { alertname: QmeshExportFails, eval_time: 4m }
      - alertname: QmeshExportFails
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, qmesh_node: a, qmesh_signal: traces }
            exp_annotations: { summary: "a cannot export its traces. Run `qmesh doctor`." }
