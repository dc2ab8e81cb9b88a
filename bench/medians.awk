# Reads the rows of bench/compare and prints the median of all rounds for each job and system, in the order of the first
# round. Lines with # are kept. The first column, the round, is removed. Needs median.awk.

BEGIN { FS = OFS = "\t" }

/^#/ { print; next }
!columns { columns = NF; sub(/^[^\t]*\t/, ""); print; next }
{
  key = $2 OFS $3
  if (!(key in seen)) { seen[key]; keys[++count] = key }
  for (i = 4; i <= columns; i++) values[key, i] = values[key, i] " " $i
}

END {
  for (k = 1; k <= count; k++) {
    row = keys[k]
    for (i = 4; i <= columns; i++) row = row OFS median(values[keys[k], i])
    print row
  }
}
