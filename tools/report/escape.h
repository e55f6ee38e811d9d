// Escapes user-supplied text (class names, paths, notes) for documents, and renders tables.
#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace lockstep::scaling {

/// Escapes for HTML and SVG, including quoted attributes.
[[nodiscard]] std::string html_text(std::string_view text);
/// Escapes for a Markdown table cell.
[[nodiscard]] std::string markdown_cell(std::string_view text);

/// Headers and cells as unescaped text.
struct Table {
  std::string title;
  std::vector<std::string> headers;
  std::vector<std::vector<std::string>> rows;
};
/// Aligned columns for a terminal.
[[nodiscard]] std::string terminal_table(const Table& table);
[[nodiscard]] std::string markdown_table(const Table& table);
[[nodiscard]] std::string html_table(const Table& table);

}  // namespace lockstep::scaling
