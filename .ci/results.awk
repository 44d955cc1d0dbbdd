# Reads the output of one step, and prints its results for the summary: a line "step PASSED FAILED
# SECONDS TITLE", a line "failure TEXT" for each failed test, and a line "time SECONDS TEST" for each
# test that took a second or more. A step that runs no test framework counts as one test. Variables:
# title, status (the exit status) and seconds.

# Returns the number before `word` in the current line, which is the summary of a test framework.
function count(word) {
  has_framework = 1
  return match($0, "[0-9]+ " word) ? substr($0, RSTART, RLENGTH) + 0 : 0
}

function name(text) {
  print "failure " title ": " text
  named++
}

function time(duration, test) {
  if (duration + 0 >= 1) print "time", duration + 0, test
}

{ gsub(/\033\[[0-9;]*m/, "") }

# nextest lists its failures after its summary. It indents the output of a test, so that no rule
# below matches that.
/^ +PASS \[/ { time(substr($0, index($0, "[") + 1), $(NF - 1) " " $NF) }
/^ +Summary \[.* tests? run: / { passed += count("passed"); in_nextest_summary = 1; next }
in_nextest_summary && /^ +[A-Z][A-Z0-9 +-]* \[.*s\] / && $1 !~ /^(PASS|SLOW|LEAK|SKIP)$/ {
  name($(NF - 1) " " $NF)
}

# cargo test
/^test result: / { passed += count("passed") }
/^---- .* stdout ----$/ { name($2) }

# pytest
/^(=+ )?[0-9]+ (passed|failed|skipped).* in [0-9.]+s/ { passed += count("passed") }
/^[0-9.]+s call +[^ ]+\.py::/ { time($1, $3) }
/^(FAILED|ERROR) [^ ]+\.py/ { sub(/^[A-Z]+ /, ""); sub(/ - .*/, ""); name($0) }

# The simulator's corpus
/^slow plan: / { time($3, "corpus " $NF) }

# node --test
/^ℹ pass [0-9]+$/ { passed += $3; has_framework = 1 }
/^✖ failing tests:/ { in_node_summary = 1; next }
in_node_summary && sub(/^✖ /, "") { name($0) }

END {
  if (status != 0 && !named) name("exit status " status)
  if (!named && !passed && has_framework) name("no test ran")
  if (!named && !passed) passed = 1
  print "step", passed + 0, named + 0, seconds, title
}
