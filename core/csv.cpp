#include "core/csv.h"

#include <charconv>
#include <string_view>

namespace lockstep {
namespace {

bool is_formula(std::string_view text) {
  if (text.starts_with('\t') || text.starts_with('\r')) return true;
  // Some spreadsheets trim a cell before they evaluate it.
  const std::size_t first = text.find_first_not_of(" \t\r\n");
  if (first == std::string_view::npos || text.find_first_of("=+-@") != first) return false;
  double value = 0;
  const char* const end = std::from_chars(text.data(), text.data() + text.size(), value).ptr;
  // from_chars also accepts "-nan(A1)".
  return text.ends_with(')') || end != text.data() + text.size();
}

void append_csv_cell(std::string& line, std::string_view text) {
  // Semicolons and tabs are delimiters in some locales.
  const bool quoted = text.find_first_of(",;\"\r\n\t") != std::string_view::npos;
  if (quoted) line += '"';
  if (is_formula(text)) line += '\'';
  for (const char c : text) line.append(c == '"' ? 2 : 1, c);
  if (quoted) line += '"';
}

}  // namespace

std::string csv_line(const std::vector<std::string>& cells) {
  std::string line;
  for (std::size_t i = 0; i < cells.size(); ++i) {
    if (i > 0) line += ',';
    append_csv_cell(line, cells[i]);
  }
  return line + '\n';
}

}  // namespace lockstep
