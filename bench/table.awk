# Prints the medians of bench/compare as a table, with the systems of each job below each other and their ratios to the
# reference. Columns: system, job, requests, IOPS, MiB/s, p50, p99, flush p50, flush p99, CPU, CPU of the client,
# memory, syncs, KiB read, KiB written, p99.9, mean, maximum, KiB on the link.

BEGIN { FS = "\t"; reference = "qemu-nbd" }

/^#/ { print substr($0, 3); print ""; next }
$1 == "system" { next }
{
  if (!($1 in known)) { known[$1]; systems[++system_count] = $1 }
  if (!($2 in seen)) { seen[$2]; jobs[++job_count] = $2 }
  row[$1, $2] = $0
  iops[$1, $2] = $4; cpu[$1, $2] = $10
}

END {
  print "medians; times in us; CPU time per request of all processes, and of the client alone; resident memory of the servers in MiB"
  print "syncs, and KiB read from the disk and written to it, are per request and for all copies"
  line = "%-30s %-9s %9s %8s %8s %8s %8s %8s %8s %7s %9s %7s %8s %8s %8s %8s %8s %7s %7s\n"
  printf line, "job", "system", "IOPS", "MiB/s", "p50", "p99", "flush50", "flush99", "CPU", "client", "resident", "syncs", "read", "written", "p99.9", "mean", "max", "link", "ratio"
  for (j = 1; j <= job_count; j++) {
    job = jobs[j]
    shown = job
    for (s = 1; s <= system_count; s++) {
      system_name = systems[s]
      if (!((system_name, job) in row)) continue
      split(row[system_name, job], f, FS)
      printf line, shown, system_name, sprintf("%.0f", f[4]), sprintf("%.1f", f[5]), f[6], f[7],
        (f[8] ? f[8] : "-"), (f[9] ? f[9] : "-"),
        sprintf("%.1f", f[10]), sprintf("%.1f", f[11]), f[12], f[13], f[14], f[15], f[16], f[17], f[18], (f[19] ? f[19] : "-"),
        (system_name == reference || !((reference, job) in row) ? "" : sprintf("%.2f", iops[system_name, job] / iops[reference, job]))
      shown = ""
    }
  }
  for (j = 1; j <= job_count; j++)
    if (("other", jobs[j]) in row && ("torus", jobs[j]) in row)
      printf "%-30s %5.2f times the rate of the other version, %5.2f times its CPU time\n", jobs[j],
        iops["torus", jobs[j]] / iops["other", jobs[j]], cpu["torus", jobs[j]] / cpu["other", jobs[j]]
  job = "write-1m-qd8"
  for (s = 1; s <= system_count; s++)
    if (systems[s] != reference && systems[s] != "disk" && ("disk", job) in row)
      printf "%s, %s: %.2f of a third of the disk, %.2f with regular syncs\n", systems[s], job,
        3 * iops[systems[s], job] / iops["disk", job], 3 * iops[systems[s], job] / iops["disk", "write-1m-synced"]
}
