# A whole number with commas between its thousands.
function grouped(number,  digits) {
  digits = sprintf("%.0f", number)
  while (match(digits, /[0-9][0-9][0-9][0-9]($|,)/))
    digits = substr(digits, 1, RSTART) "," substr(digits, RSTART + 1)
  return digits
}
