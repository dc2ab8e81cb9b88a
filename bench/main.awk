# The name of the run that stands for a job of bench/compare. Real data is seldom in a cache.
function main_run(name) { return name ~ /^(read|mixed)-/ ? name "@uncached" : name }
