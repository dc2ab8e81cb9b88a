# Prints the row of one job of bench/threads; needs median.awk. Each line is a turn, with four figures for this version and
# four for the other: the rate, and the CPU time of the busiest thread of the client, of a daemon, and of all threads.

{
  for (i = 1; i <= NF; i++) values[i] = values[i] " " $i
  x = log($1 / $5); mean += x; square += x * x
}

END {
  printf "%-20s", job
  for (i = 2; i <= 4; i++) printf " %17s", sprintf("%.1f / %.1f", median(values[i]), median(values[i + 4]))
  error = NR < 2 ? 0 : sqrt((square - mean * mean / NR) / (NR - 1) / NR)
  printf " %15s  %.3f ± %.3f\n", sprintf("%d / %d", median(values[1]), median(values[5])), exp(mean / NR), error
}
