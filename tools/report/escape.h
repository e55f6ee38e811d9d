// Text of people (names of classes, paths, notes) in documents: whatever it holds, it stays text.
#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace lockstep::scaling {

/// In HTML and SVG, also inside a quoted attribute.
[[nodiscard]] std::string html_text(std::string_view text);
/// In a table of Markdown.
[[nodiscard]] std::string markdown_cell(std::string_view text);

/// Headers and cells as people read them.
struct Table {
  std::string title;
  std::vector<std::string> headers;
  std::vector<std::vector<std::string>> rows;
};
/// Columns in line, for a terminal.
[[nodiscard]] std::string terminal_table(const Table& table);
[[nodiscard]] std::string markdown_table(const Table& table);
[[nodiscard]] std::string html_table(const Table& table);

}  // namespace lockstep::scaling
