# Judges lines of the form "holds CLAIM" and "missed CLAIM".
# Each claim must hold in most of its trials, and all of them together in 95 %.
{
    claim = substr($0, length($1) + 2)
    trials[claim]++
    if ($1 == "missed") {
        misses[claim]++
        all_misses++
    }
}
END {
    for (claim in misses) {
        is_broken = 2 * misses[claim] >= trials[claim]
        broken += is_broken
        printf "%s%s: missed %d of %d\n", is_broken ? "FAILS " : "", claim, misses[claim], trials[claim]
    }
    printf "%d of %d trials hold\n", NR - all_misses, NR
    exit (NR == 0 || broken > 0 || all_misses > 0.05 * NR)
}
