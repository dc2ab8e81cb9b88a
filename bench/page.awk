# page.awk MEDIANS PAGE: prints the Markdown page with a new table between its two lines that begin with "<!-- bench/compare".
# bench/table.awk names the columns of the medians.

BEGIN {
  FS = "\t"
  job("write-4k-qd1-flush", "4 KiB write, flush after each, depth 1")
  job("write-4k-qd1", "4 KiB write, depth 1")
  job("write-4k-qd32", "4 KiB write, depth 32")
  job("write-4k-qd32-flush", "4 KiB write, depth 32, flush every 32")
  job("read-4k-qd1", "4 KiB read, depth 1")
  job("read-4k-qd32", "4 KiB read, depth 32")
  job("mixed-4k-qd16", "4 KiB 70 % reads, depth 16")
  job("write-64k-qd4", "64 KiB sequential write, depth 4")
  job("write-1m-qd8", "1 MiB sequential write, depth 8")
  job("read-1m-qd8", "1 MiB sequential read, depth 8")
  job("read-1m-qd8-aged", "the same after random writes")
  special("pgbench", "`pgbench` on ext4, 8 clients")
  special("write-4k-qd32@full", "4 KiB write, depth 32, 80 % full")
  special("write-4k-qd32@full-link", "the same, 70 % full, links of 1 Gbit/s")
  special("write-1m-qd8@link", "1 MiB sequential write, links of 1 Gbit/s")
  special("write-1m-qd8@3-disks", "the same, 3 disks of 20 MiB/s")
  special("write-1m-qd8@12-disks", "12 such disks")
  special("write-1m-qd8@12-disks-2MiB", "12 such disks, write buffer of a kernel disk")
  special("read-4k-qd32@small-map", "4 KiB read, depth 32, 1 MiB each for cache and map")
  special("export@uncached", "export of 1 MiB")
  special("export-aged@uncached", "the same after random writes")
}

NR == FNR {
  if (/^#/) run = substr($0, 3)
  iops[$1, $2] = $4; p50[$1, $2] = $6; flush[$1, $2] = $8; cpu[$1, $2] = $10
  syncs[$1, $2] = $13; read[$1, $2] = $14; written[$1, $2] = $15
  p999[$1, $2] = $16; mean[$1, $2] = $17; longest[$1, $2] = $18; link[$1, $2] = $19
  next
}
/^<!-- bench\/compare/ { print; if (is_inside = !is_inside) table(); next }
!is_inside

function job(name, title) { jobs[++job_count] = name; titles[name] = title }
function special(name, title) { specials[++special_count] = name; titles[name] = title }

function table(  has_ceph, j, name, line) {
  has_ceph = ("ceph", jobs[1]) in iops
  print "\n| job | qemu-nbd IOPS | CPU | Torus IOPS | p50 | p99.9 | flush p50 | CPU | ratio |" (has_ceph ? " Ceph IOPS | CPU | ratio |" : "")
  print "|---|---:|---:|---:|---:|---:|---:|---:|---:|" (has_ceph ? "---:|---:|---:|" : "")
  for (j = 1; j <= job_count; j++) {
    name = main_run(jobs[j])
    line = "| " titles[jobs[j]] " |" cell(iops["qemu-nbd", name]) cell(cpu["qemu-nbd", name])
    line = line cell(iops["torus", name]) cell(p50["torus", name]) cell(p999["torus", name]) cell(flush["torus", name])
    line = line cell(cpu["torus", name]) ratio("torus", name)
    print line (has_ceph ? cell(iops["ceph", name]) cell(cpu["ceph", name]) ratio("ceph", name) : "")
  }
  conditions(has_ceph)
  special_table(has_ceph)
  print "\nMeasured on " run ".\n"
}

function conditions(has_ceph,  names, c, j, name, line) {
  split(",@sync-1ms,@sync-10ms,@neighbour", names, ",")
  print "\n| IOPS of Torus" (has_ceph ? " / Ceph" : "") " | with caches | syncs of 1 ms | of 10 ms | and a neighbour | syncs | KiB read | written |"
  print "|---|---:|---:|---:|---:|---:|---:|---:|"
  for (j = 1; j <= job_count; j++) {
    line = "| " titles[jobs[j]] " |"
    for (c = 1; c in names; c++) {
      name = jobs[j] names[c]
      if (name == main_run(jobs[j])) line = line " |"
      else line = line " " grouped(iops["torus", name]) (has_ceph ? " / " grouped(iops["ceph", name]) : "") " |"
    }
    name = jobs[j] "@uncached"
    print line sprintf(" %.2f |", syncs["torus", name]) cell(read["torus", name]) cell(written["torus", name])
  }
}

function special_table(has_ceph,  j, name, line) {
  print "\n| job | Torus IOPS | mean | p99.9 | longest | KiB on the link |" (has_ceph ? " Ceph IOPS | p99.9 | KiB on the link |" : "")
  print "|---|---:|---:|---:|---:|---:|" (has_ceph ? "---:|---:|---:|" : "")
  for (j = 1; j <= special_count; j++) {
    name = specials[j]
    line = "| " titles[name] " |" cell(iops["torus", name]) cell(mean["torus", name]) cell(p999["torus", name])
    line = line cell(longest["torus", name]) cell(link["torus", name])
    print line (has_ceph ? cell(iops["ceph", name]) cell(p999["ceph", name]) cell(link["ceph", name]) : "")
  }
}

function cell(value) { return value < 0.5 ? " |" : " " grouped(value) " |" }

function ratio(system_name, name) { return sprintf(" %.2f |", iops[system_name, name] / iops["qemu-nbd", name]) }
