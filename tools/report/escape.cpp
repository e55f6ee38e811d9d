#include "tools/report/escape.h"

#include <algorithm>

namespace lockstep::scaling {

namespace {

/// Each character that `special` lists becomes what `written` makes of it.
template <class Written>
std::string replaced(std::string_view text, std::string_view special, Written written) {
  std::string all;
  for (const char c : text) {
    if (special.find(c) == std::string_view::npos)
      all += c;
    else
      all += written(c);
  }
  return all;
}

/// Characters that a terminal shows: bytes that continue one of UTF-8 take no room.
std::size_t width(const std::string& text) {
  return static_cast<std::size_t>(
      std::ranges::count_if(text, [](char c) { return (static_cast<unsigned char>(c) & 0xC0) != 0x80; }));
}

/// What controls a terminal does not reach it.
std::string harmless(const std::string& text) {
  std::string all = text;
  std::ranges::replace_if(
      all, [](char c) { return static_cast<unsigned char>(c) < 0x20 || c == 0x7F; }, '?');
  return all;
}

/// An interval behind a value stays in one piece, and may go to the next line.
std::string html_cell(const std::string& cell) {
  const std::size_t interval = cell.find(" (");
  if (interval == std::string::npos || !cell.ends_with(')')) return html_text(cell);
  return html_text(cell.substr(0, interval)) + " <span>" + html_text(cell.substr(interval + 1)) + "</span>";
}

/// Cells know their header, for a phone shows each row as a list.
std::string html_row(const std::vector<std::string>& cells, const std::vector<std::string>& headers) {
  std::string row = "<tr>";
  for (std::size_t column = 0; column < cells.size(); ++column)
    row += "<td data-name=\"" + html_text(headers[column]) + "\">" + html_cell(cells[column]) + "</td>";
  return row + "</tr>\n";
}

}  // namespace

std::string html_text(std::string_view text) {
  return replaced(text, "&<>\"'", [](char c) { return "&#" + std::to_string(static_cast<int>(c)) + ";"; });
}

std::string markdown_cell(std::string_view text) {
  const std::string line = replaced(text, "\r\n", [](char) { return " "; });
  const std::string marked = replaced(line, "\\|`*_[]~#", [](char c) { return std::string{'\\', c}; });
  return replaced(marked, "&<>", [](char c) { return c == '&' ? "&amp;" : c == '<' ? "&lt;" : "&gt;"; });
}

std::string terminal_table(const Table& table) {
  std::vector<std::vector<std::string>> lines = table.rows;
  const auto named = [](const std::string& header) { return !header.empty(); };
  if (std::ranges::any_of(table.headers, named)) lines.insert(lines.begin(), table.headers);
  std::vector<std::size_t> widths(table.headers.size());
  for (auto& line : lines)
    for (std::size_t column = 0; column < line.size(); ++column) {
      line[column] = harmless(line[column]);
      widths[column] = std::max(widths[column], width(line[column]));
    }
  std::string text = harmless(table.title) + "\n";
  for (const auto& line : lines) {
    for (std::size_t column = 0; column < line.size(); ++column)
      text += "  " + std::string(widths[column] - width(line[column]), ' ') + line[column];
    text += '\n';
  }
  return text;
}

std::string markdown_table(const Table& table) {
  const auto row = [](const std::vector<std::string>& cells) {
    std::string text = "|";
    for (const std::string& cell : cells) text += " " + markdown_cell(cell) + " |";
    return text + "\n";
  };
  std::string text = "**" + markdown_cell(table.title) + "**\n\n" + row(table.headers) + "|";
  for (std::size_t column = 0; column < table.headers.size(); ++column) text += "---:|";
  text += '\n';
  for (const auto& cells : table.rows) text += row(cells);
  return text;
}

std::string html_table(const Table& table) {
  std::string text = "<p class=\"title\">" + html_text(table.title) +
                     "</p>\n<div class=\"table\"><table class=\"cards\" aria-label=\"" +
                     html_text(table.title) + "\">\n<thead><tr>";
  for (const std::string& header : table.headers) text += "<th>" + html_text(header) + "</th>";
  text += "</tr></thead>\n<tbody>\n";
  for (const auto& cells : table.rows) text += html_row(cells, table.headers);
  return text + "</tbody></table></div>\n";
}

}  // namespace lockstep::scaling
