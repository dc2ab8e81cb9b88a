# Rules for Prometheus. They expect all daemons of a cluster in a job named torus.
groups:
  - name: torus
    rules:
      - alert: TorusDaemonDown
        expr: up{job="torus"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The daemon at {{ $labels.instance }} does not answer."
          description: "Run 'torusctl status'."
      - alert: TorusClusterUnavailable
        expr: max by (job) (torus_cluster_health) == 2
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster or a volume is out of service, at least for one daemon."
          description: "'torusctl status' says what to do."
      - alert: TorusClusterDegraded
        expr: max by (job, code) (torus_cluster_problems{severity="warning"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has the problem {{ $labels.code }}."
          description: "'torusctl status' says what to do."
      - alert: TorusStoreFailed
        expr: torus_storage_failed == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The store at {{ $labels.instance }} has failed."
          description: "Check the disk, then restart the daemon."
      - alert: TorusStoreNearlyFull
        expr: max by (job) (torus_cluster_problems{code=~"peer-(nearly-)?full"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A store is full, or nearly so."
          description: "Add a disk to its host, or delete volumes and snapshots."
      - alert: TorusCopiesMissing
        expr: max by (job) (torus_cluster_blocks_incomplete) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks lack copies."
          description: "'torusctl status' shows whether they are being made."
      - alert: TorusBlocksOnOneHost
        expr: max by (job) (torus_cluster_blocks_on_one_host) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} blocks would not survive the loss of a host."
          description: "'torusctl status' says which hosts are down or full."
      - alert: TorusClientLost
        expr: max by (job, volume) (torus_volume_client_lost) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Volume {{ $labels.volume }} has lost its client."
          description: "'torusctl status' names the program and its host."
      - alert: TorusDamageFound
        expr: increase(torus_scrub_damaged_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk at {{ $labels.instance }} has damaged copies."
          description: "Check the disk, and replace it if this goes on."
      - alert: TorusDataLost
        expr: max by (job) (torus_cluster_problems{code="data-damaged"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Some blocks have no intact copy."
          description: "'torusctl status' names the volumes, and 'torusctl volume info' the bytes."
      - alert: TorusVolumeOutOfService
        expr: max by (job, volume, state) (torus_volume_state{state=~"unavailable|damaged|full"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Volume {{ $labels.volume }} is {{ $labels.state }}."
          description: "'torusctl status' says why, and what to do."
      - alert: TorusVolumeErrors
        expr: max by (job, volume) (increase(torus_volume_errors_total[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Requests to volume {{ $labels.volume }} fail."
          description: "See 'torusctl status', and the log of its client."
      - alert: TorusVolumeSlow
        expr: max by (job, volume) (histogram_quantile(0.99, rate(torus_volume_request_duration_seconds_bucket{operation="flush"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Some flushes of volume {{ $labels.volume }} take more than a second."
          description: "'torusctl top' shows slow disks and busy volumes."
      - alert: TorusWorkerStopped
        expr: torus_worker_failing + torus_worker_paused > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The worker {{ $labels.worker }} at {{ $labels.instance }} keeps failing, or is paused."
          description: "'torusctl peer workers' says which, and why."
      - alert: TorusCredentialsExpire
        expr: max by (job, user) (torus_credentials_expiry_seconds) > 0 < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The credentials of {{ $labels.user }} expire in {{ $value | humanizeDuration }}."
          description: "Create new ones with 'torusctl client create', or revoke them."
