# Alert rules for one mesh, scraped as the job `qmesh`. tests/e2e/deploy/alerts.yml has their tests.
groups:
  - name: qmesh
    rules:
      # A service that you remove for good fires this for a day.
      - alert: QmeshNoInstanceInUse
        expr: |
          group by (qmesh_service) (last_over_time(qmesh_service_ready_ratio[1d]))
          unless on (qmesh_service) qmesh_service_in_use_ratio == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.qmesh_service }} has no instance in use. Start or undrain one."
      # Counts only mesh failures, without cancelled, refused and malformed calls. The next two alerts count service errors too.
      - alert: QmeshCallsFail
        expr: |
          sum by (rpc_method) (rate(rpc_client_call_duration_seconds_count{rpc_response_status_code!~"ok|service_error|cancelled|refused|bad_arguments"}[5m]))
          / sum by (rpc_method) (rate(rpc_client_call_duration_seconds_count{rpc_method!="_OTHER"}[5m])) > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Over 5% of the calls of {{ $labels.rpc_method }} end in a mesh failure, not counting service errors. Run `qmesh doctor`."
      # Counts every failed call, as the other tools do: any status but `ok`. Exclude methods that often return an error by design.
      - alert: QmeshMostCallsFail
        expr: |
          sum by (rpc_method) (rate(rpc_client_call_duration_seconds_count{rpc_response_status_code!="ok"}[5m]))
          / sum by (rpc_method) (rate(rpc_client_call_duration_seconds_count{rpc_method!="_OTHER"}[5m])) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over half of the calls of {{ $labels.rpc_method }} fail, counting service errors. Run `qmesh trace --outcome failed`."
      - alert: QmeshAllCallsFail
        expr: group by (qmesh_node) (qmesh_findings{qmesh_kind="all_calls_fail"} > 0)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A service on {{ $labels.qmesh_node }} fails every call. Run `qmesh doctor`."
      # The other nodes report it, each for a minute after a death. A supervisor may wait for minutes between restarts.
      - alert: QmeshCrashLoop
        expr: group(max_over_time(qmesh_findings{qmesh_kind="crash_loop"}[10m]) > 0)
        labels: { severity: critical }
        annotations:
          summary: "A node keeps dying. Run `qmesh history`."
      - alert: QmeshNodeLockedOut
        expr: qmesh_node_locked_out_ratio == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.qmesh_node }} lacks its policy or revocations, and refuses all calls. Run `qmesh doctor`."
      - alert: QmeshPolicyForgotten
        expr: max(qmesh_policy_number) < max(max_over_time(qmesh_policy_number[1d]))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The mesh has an older policy than before. Run `qmesh doctor` where the CA is."
      - alert: QmeshNodeDown
        expr: up{job="qmesh"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond. Check its process."
      - alert: QmeshServiceNotReady
        expr: qmesh_service_ready_ratio == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.qmesh_service }} is not ready on {{ $labels.qmesh_node }}. Run `qmesh health` there."
      - alert: QmeshQueueNearlyFull
        expr: qmesh_service_queue_depth / qmesh_service_queue_limit > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The queue of {{ $labels.qmesh_service }} on {{ $labels.qmesh_node }} is nearly full. Run `qmesh top`."
      - alert: QmeshBacklogGrows
        expr: group by (qmesh_node) (qmesh_findings{qmesh_kind="growing_backlog"} > 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A mailbox on {{ $labels.qmesh_node }} keeps growing. Run `qmesh doctor`."
      - alert: QmeshHotKey
        expr: group by (qmesh_node) (qmesh_findings{qmesh_kind="hot_key"} > 0)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Calls queue up at one entity on {{ $labels.qmesh_node }}. Run `qmesh doctor`."
      - alert: QmeshPolicyDiffers
        expr: qmesh_policy_number < scalar(max(qmesh_policy_number))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.qmesh_node }} obeys an older policy. Run `qmesh policy status`."
      - alert: QmeshCanaryAborted
        expr: group by (qmesh_service, qmesh_version) (qmesh_canary_state{qmesh_state="aborted"})
        labels: { severity: warning }
        annotations:
          summary: "The canary {{ $labels.qmesh_version }} of {{ $labels.qmesh_service }} was aborted. Run `qmesh canary status`."
      - alert: QmeshCanaryWaits
        expr: group by (qmesh_service, qmesh_version) (qmesh_canary_state{qmesh_state="waiting"})
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The canary {{ $labels.qmesh_version }} of {{ $labels.qmesh_service }} does not advance. Run `qmesh canary status`."
      - alert: QmeshDrainLasts
        expr: group by (qmesh_node) (qmesh_node_drained_ratio == 1 or qmesh_service_drained_ratio == 1)
        for: 4h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.qmesh_node }} or one of its services is still drained. Stop it, or run `qmesh undrain`."
      - alert: QmeshFaultsInjected
        expr: max(qmesh_policy_faults) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The policy still injects faults. Run `qmesh policy status`."
      # Lower the limit if your certificates last less than three weeks.
      - alert: QmeshCertificateExpires
        expr: qmesh_certificate_expiry_seconds - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.qmesh_node }} expires within a week. Renew it."
      - alert: QmeshCallersStale
        expr: qmesh_callers_stale == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.qmesh_node }} cannot reload its {{ $labels.qmesh_source }}, so removed ones stay valid. Run `qmesh doctor`."
      - alert: QmeshStoreFails
        expr: rate(qmesh_state_failures_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The store of {{ $labels.qmesh_service }} fails on {{ $labels.qmesh_node }}. Run `qmesh doctor`."
      - alert: QmeshExportFails
        expr: qmesh_export_failing_ratio == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.qmesh_node }} cannot export its {{ $labels.qmesh_signal }}. Run `qmesh doctor`."
