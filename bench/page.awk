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
}

NR == FNR {
  if (/^#/) run = substr($0, 3)
  iops[$1, $2] = $4; p50[$1, $2] = $6; flush[$1, $2] = $8; cpu[$1, $2] = $10
  syncs[$1, $2] = $13; read[$1, $2] = $14; written[$1, $2] = $15
  next
}
/^<!-- bench\/compare/ { print; if (is_inside = !is_inside) table(); next }
!is_inside

function job(name, title) { jobs[++job_count] = name; titles[name] = title }

function table(  has_ceph, j, name, line) {
  has_ceph = ("ceph", jobs[1]) in iops
  print "\n| job | qemu-nbd IOPS | CPU | Torus IOPS | p50 | flush p50 | CPU | ratio |" (has_ceph ? " Ceph IOPS | CPU | ratio |" : "")
  print "|---|---:|---:|---:|---:|---:|---:|---:|" (has_ceph ? "---:|---:|---:|" : "")
  for (j = 1; j <= job_count; j++) {
    name = jobs[j]
    line = "| " titles[name] " |" cell(iops["qemu-nbd", name]) cell(cpu["qemu-nbd", name])
    line = line cell(iops["torus", name]) cell(p50["torus", name]) cell(flush["torus", name]) cell(cpu["torus", name]) ratio("torus", name)
    print line (has_ceph ? cell(iops["ceph", name]) cell(cpu["ceph", name]) ratio("ceph", name) : "")
  }
  conditions(has_ceph)
  print "\nMeasured on " run ".\n"
}

function conditions(has_ceph,  names, c, j, name, line) {
  split("sync-1ms sync-10ms neighbour uncached", names, " ")
  print "\n| IOPS of Torus" (has_ceph ? " / Ceph" : "") " | syncs of 1 ms | of 10 ms | and a neighbour | uncached | syncs | KiB read | written |"
  print "|---|---:|---:|---:|---:|---:|---:|---:|"
  for (j = 1; j <= job_count; j++) {
    line = "| " titles[jobs[j]] " |"
    for (c = 1; c in names; c++) {
      name = jobs[j] "@" names[c]
      line = line " " grouped(iops["torus", name]) (has_ceph ? " / " grouped(iops["ceph", name]) : "") " |"
    }
    print line sprintf(" %.2f |", syncs["torus", name]) cell(read["torus", name]) cell(written["torus", name])
  }
}

function cell(value) { return value < 0.5 ? " |" : " " grouped(value) " |" }

function ratio(system_name, name) { return sprintf(" %.2f |", iops[system_name, name] / iops["qemu-nbd", name]) }
