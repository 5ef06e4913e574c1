# Prometheus alert rules for a Godwit mesh. docs/monitoring.md has the scrape configuration, whose job is named "godwit".
groups:
  - name: godwit
    rules:
      - alert: GodwitSiteDown
        expr: up{job="godwit"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "Its containers may still run. Check `systemctl status godwit` there, and the scrape token."
      - alert: GodwitQuorumLost
        expr: godwit_validator_margin < 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} reaches too few validators to commit a block"
          description: "No container can move. `godwit health` names the validators that are down."
      - alert: GodwitQuorumAtRisk
        expr: godwit_validator_margin == 0 and godwit_validators_down > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One more validator down would stop the ledger, as {{ $labels.instance }} sees it"
          description: "`godwit health` names the validators that are down. Bring them back or replace them."
      - alert: GodwitLedgerBehind
        expr: godwit_ledger_height < on (job) group_left () max by (job) (godwit_ledger_height offset 2m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is more than two minutes behind the ledger"
          description: "Check its connections with `godwit sites`, and its version with `godwit health`."
      - alert: GodwitEngineDown
        expr: godwit_engine_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The container engine of {{ $labels.instance }} does not answer"
          description: "The site takes no containers. Run `godwit doctor` there."
      - alert: GodwitMemoryHigh
        expr: godwit_memory_bytes{kind="used"} / ignoring (kind) godwit_memory_bytes{kind="total"} > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          description: "`godwit offers` shows why no other site takes its containers."
      - alert: GodwitDiskLow
        expr: godwit_disk_free_bytes < 1024 * 1024 * 1024 and godwit_disk_free_bytes / godwit_disk_size_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: "A full disk stops containers. `godwit df` shows what takes it, and `godwit aside list` what was set aside."
      - alert: GodwitDiskFilling
        expr: >-
          predict_linear(godwit_disk_free_bytes[1d], 7 * 86400) < 0
          and godwit_disk_free_bytes / godwit_disk_size_bytes < 0.3
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} will be full within a week"
          description: "`godwit df` shows what takes it, and the metric of its parts what grows."
      - alert: GodwitEquivocation
        expr: increase(godwit_misbehaviour_total{kind="equivocation"}[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} saw a validator sign two conflicting messages"
          description: "Its key may be stolen or in use twice. `godwit log` shows the evidence."
      - alert: GodwitHandoffsFailing
        expr: >-
          max by (job) (sum by (job, instance) (increase(godwit_offers_ended_total{kind!="done"}[30m])))
          > 5 + max by (job) (sum by (job, instance) (increase(godwit_offers_ended_total[30m]))) / 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Most offers end without a move"
          description: "`godwit offers` and `godwit timeline` show the reasons."
      - alert: GodwitOfferStuck
        expr: >-
          max by (job) (min_over_time(godwit_offers_open[30m])) > 0
          unless max by (job) (increase(godwit_offers_ended_total[30m])) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "An offer is open, and none has ended for half an hour"
          description: "A container may be frozen or depend on its source. Run `godwit health` at both sites of the offer."
      - alert: GodwitDowntimeHigh
        expr: >-
          max by (job) (sum by (job, instance) (increase(godwit_standstill_ms_total[30m]))
          / (sum by (job, instance) (increase(godwit_offers_ended_total{kind="done"}[30m])) > 0)) > 2000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Handoffs freeze containers for {{ $value | humanize }} ms on average"
          description: "`godwit timeline` shows the parts of the downtime."
      - alert: GodwitMemoryLost
        expr: max by (job) (increase(godwit_memory_losses_total[30m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A protected container was restarted without its memory"
          description: "`godwit ps` names the container and the reason."
      - alert: GodwitContainerOutOfMemory
        expr: increase(godwit_container_endings_total{kind="out-of-memory"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A container at {{ $labels.instance }} was killed for lack of memory"
          description: "`godwit health` there names the container, the cause and the remedy."
      - alert: GodwitCrashLoop
        expr: godwit_containers_failing{kind="crash-loop"} > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A container at {{ $labels.instance }} is in a crash loop"
          description: "`godwit health` there names the container, the cause and the remedy."
      - alert: GodwitContainerFailing
        expr: godwit_containers_failing{kind!="crash-loop"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A container at {{ $labels.instance }} is down or unhealthy: {{ $labels.kind }}"
          description: "`godwit health` there names the container, the cause and the remedy. `godwit stop` ends this alert for one that is to stay down."
      - alert: GodwitBackupFailing
        expr: godwit_backup_failing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The backup of a container at {{ $labels.instance }} has failed or is overdue"
          description: "`godwit health` there names the container, the cause and the remedy."
      - alert: GodwitBackupsBehind
        expr: max by (job, kind) (godwit_backup_troubles) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The backups of {{ $value }} containers need attention: {{ $labels.kind }}"
          description: "`godwit health` at any site of the operator names the containers, the causes and the remedies."
      - alert: GodwitBackupStoreCheckFailing
        expr: max by (job, store) (godwit_backup_store_check_failing) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The check of the backup store {{ $labels.store }} has failed or is overdue"
          description: "`godwit health` at any site of the operator names the cause and the remedy."
      - alert: GodwitKeeperFailing
        expr: godwit_keeper_failing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The background task {{ $labels.keeper }} at {{ $labels.instance }} keeps failing"
          description: "`godwit health` there names the cause."
      - alert: GodwitJobBlocked
        expr: godwit_job_blocked_ms > 15 * 60 * 1000
        labels:
          severity: warning
        annotations:
          summary: "A job's run at {{ $labels.instance }} has kept the next one from starting for 15 minutes"
          description: "`godwit health` there names the job. `godwit update JOB --run-timeout` limits its runs."
      - alert: GodwitProposalWaiting
        expr: max by (job) (godwit_proposals_pending) > 0
        for: 30m
        labels:
          severity: info
        annotations:
          summary: "A proposal waits for approvals"
          description: "`godwit member pending` lists it."
