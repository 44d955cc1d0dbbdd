# Sums an LCOV file by module, which is a folder down to the second level under src. Then prints
# each of `areas`, which are given as FOLDER=PERCENT, and fails if one has less than its minimum.

function row(name, covered, lines) {
  return sprintf("%-44s %6d of %6d lines %6.1f %%", name, covered, lines, lines ? 100 * covered / lines : 0)
}

BEGIN {
  count = split(areas, area, " ")
  for (number = 1; number <= count; number++) {
    split(area[number], part, "=")
    area[number] = part[1]
    minimums[number] = part[2]
  }
}

/^SF:/ {
  file = substr($0, 4 + length(root))
  module = substr(file, 1, index(file, "/src/") + 3)
  depth = split(substr(file, length(module) + 2), part, "/")
  for (level = 1; level < depth && level <= 2; level++) module = module "/" part[level]
}

/^DA:/ {
  is_covered = $0 !~ /,0$/
  lines[module]++
  covered[module] += is_covered
  for (number = 1; number <= count; number++) {
    if (index(file, area[number] "/") != 1) continue
    area_lines[number]++
    area_covered[number] += is_covered
  }
}

END {
  for (module in lines) print row(module, covered[module], lines[module]) | "sort"
  close("sort")
  print ""
  for (number = 1; number <= count; number++) {
    minimum = minimums[number]
    is_low = !area_lines[number] || 100 * area_covered[number] < minimum * area_lines[number]
    print row(area[number], area_covered[number], area_lines[number]) (is_low ? ", below " minimum " %" : "")
    failed += is_low
  }
  exit failed > 0
}
