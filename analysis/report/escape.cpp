#include "analysis/report/escape.h"

#include <algorithm>
#include <sstream>

namespace lockstep::report {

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

/// Replaces the controls outside ASCII: U+0080 to U+009F, and those that reverse the text that follows.
std::string without_unicode_controls(std::string_view text) {
  std::string all;
  while (!text.empty()) {
    const std::string_view two = text.substr(0, 2), three = text.substr(0, 3);
    const bool is_c1 = two >= "\xC2\x80" && two <= "\xC2\x9F";
    // NOLINTBEGIN(misc-misleading-bidirectional)
    const bool sets_direction = (three >= "\xE2\x80\xAA" && three <= "\xE2\x80\xAE") ||
                                (three >= "\xE2\x81\xA6" && three <= "\xE2\x81\xA9");
    // NOLINTEND(misc-misleading-bidirectional)
    all += is_c1 || sets_direction ? '?' : text.front();
    text.remove_prefix(is_c1 ? 2 : sets_direction ? 3 : 1);
  }
  return all;
}

/// What controls a terminal does not reach it.
std::string harmless(const std::string& text) {
  std::string all = without_unicode_controls(text);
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

bool is_text_column(const Table& table, std::size_t column) {
  return table.ends_with_text && column + 1 == table.headers.size();
}

/// Cells know their header, for a phone shows each row as a list.
std::string html_row(const std::vector<std::string>& cells, const Table& table) {
  std::string row = "<tr>";
  for (std::size_t column = 0; column < cells.size(); ++column)
    row += "<td data-name=\"" + html_text(table.headers[column]) +
           (is_text_column(table, column) ? "\" class=\"words\">" + html_text(cells[column])
                                          : "\">" + html_cell(cells[column])) +
           "</td>";
  return row + "</tr>\n";
}

/// Continuation lines start below the first, at column `indent`.
std::string hanging_text(const std::string& text, std::size_t indent) {
  constexpr std::size_t kTerminalColumns = 100, kNarrowest = 30;
  std::string all;
  for (const std::string& line :
       wrapped_lines(text, kTerminalColumns - std::min(indent, kTerminalColumns - kNarrowest)))
    all += (all.empty() ? "" : "\n" + std::string(indent, ' ')) + line;
  return all;
}

std::string latex_character(char c) {
  switch (c) {
    case '\\':
      return "\\textbackslash{}";
    case '~':
    case '^':
      return {'\\', c, '{', '}'};
    case '<':
    case '>':
    case '|':
      return {'$', c, '$'};
    case '"':
      return "''";
    case '[':  // after the end of a row, these two would be read as its arguments
    case '*':
      return {'{', c, '}'};
    default:
      return {'\\', c};
  }
}

/// The Latin-1 letters, except those that the default font encoding lacks (eth, thorn).
bool is_latex_letter(unsigned char lead, unsigned char next) {
  return lead == 0xC3 && (next & 0xC0) == 0x80 && (next & 0x1F) != 0x10 && (next & 0x1F) != 0x1E;
}

}  // namespace

std::string html_text(std::string_view text) {
  return replaced(without_unicode_controls(text), "&<>\"'",
                  [](char c) { return "&#" + std::to_string(static_cast<int>(c)) + ";"; });
}

std::string markdown_cell(std::string_view text) {
  const std::string line = replaced(text, "\r\n", [](char) { return " "; });
  const std::string marked = replaced(line, "\\|`*_[]~#", [](char c) { return std::string{'\\', c}; });
  return replaced(marked, "&<>", [](char c) { return c == '&' ? "&amp;" : c == '<' ? "&lt;" : "&gt;"; });
}

std::string latex_text(std::string_view text) {
  std::string plain;
  for (std::size_t i = 0; i < text.size(); ++i) {
    const auto byte = static_cast<unsigned char>(text[i]);
    if (i + 1 < text.size() && is_latex_letter(byte, static_cast<unsigned char>(text[i + 1])))
      plain += text.substr(i++, 2);
    else if (byte < 0x20 || byte == 0x7F)
      plain += ' ';
    else if (byte < 0x80 || byte >= 0xC0)
      plain += byte < 0x80 ? text[i] : '?';
  }
  std::string all = replaced(plain, "\\~^<>|\"[*#$%&_{}", latex_character);
  for (std::size_t at = 0; (at = all.find("--", at)) != std::string::npos;) all.insert(++at, "{}");
  return all;
}

std::vector<std::string> wrapped_lines(const std::string& text, std::size_t columns) {
  std::vector<std::string> lines;
  std::istringstream words(text);
  for (std::string word; words >> word;) {
    if (lines.empty() || width(lines.back()) + 1 + width(word) > columns)
      lines.push_back(word);
    else
      lines.back() += " " + word;
  }
  return lines;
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
    std::string row;
    for (std::size_t column = 0; column < line.size(); ++column)
      row += "  " + (is_text_column(table, column)
                         ? hanging_text(line[column], width(row) + 2)
                         : std::string(widths[column] - width(line[column]), ' ') + line[column]);
    text += row + '\n';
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
  for (std::size_t column = 0; column < table.headers.size(); ++column)
    text += is_text_column(table, column) ? ":---|" : "---:|";
  text += '\n';
  for (const auto& cells : table.rows) text += row(cells);
  return text;
}

std::string html_table(const Table& table) {
  std::string text = "<p class=\"title\">" + html_text(table.title) +
                     "</p>\n<div class=\"table\"><table class=\"cards\" aria-label=\"" +
                     html_text(table.title) + "\">\n<thead><tr>";
  for (std::size_t column = 0; column < table.headers.size(); ++column)
    text += (is_text_column(table, column) ? "<th class=\"words\">" : "<th>") +
            html_text(table.headers[column]) + "</th>";
  text += "</tr></thead>\n<tbody>\n";
  for (const auto& cells : table.rows) text += html_row(cells, table);
  return text + "</tbody></table></div>\n";
}

std::string latex_table(const Table& table, const std::string& note) {
  const auto row = [](const std::vector<std::string>& cells) {
    std::string text;
    for (std::size_t column = 0; column < cells.size(); ++column)
      text += (column == 0 ? "" : " & ") + latex_text(cells[column]);
    return text + " \\\\\n";
  };
  std::string columns(table.headers.size(), 'r');
  if (table.ends_with_text) columns.back() = 'l';
  std::string text = "\\begin{table}[htbp]\n\\centering\n\\caption{" +
                     latex_text(table.title + "." + (note.empty() ? "" : " " + note)) +
                     "}\n\\smallskip\\small\\setlength{\\tabcolsep}{4pt}\n"
                     "\\resizebox{\\ifdim\\width>\\linewidth\\linewidth\\else\\width\\fi}{!}{%\n"
                     "\\begin{tabular}{" +
                     columns + "}\n\\hline\n" + row(table.headers) + "\\hline\n";
  for (const auto& cells : table.rows) text += row(cells);
  return text + "\\hline\n\\end{tabular}}\n\\end{table}\n";
}

}  // namespace lockstep::report
