// Escapes user-supplied text (class names, paths, notes) for documents, and renders tables.
#pragma once

#include <string>
#include <string_view>
#include <vector>

namespace lockstep::report {

/// Escapes for HTML and SVG, including quoted attributes.
[[nodiscard]] std::string html_text(std::string_view text);
/// Escapes for a Markdown table cell.
[[nodiscard]] std::string markdown_cell(std::string_view text);
/// Escapes for LaTeX text in any font encoding. Characters outside ASCII and Latin-1 letters become `?`.
[[nodiscard]] std::string latex_text(std::string_view text);
/// Breaks `text` at spaces into lines of at most `columns` characters; longer words stay whole.
[[nodiscard]] std::vector<std::string> wrapped_lines(const std::string& text, std::size_t columns);

/// Headers and cells as unescaped text.
struct Table {
  std::string title;
  std::vector<std::string> headers;
  std::vector<std::vector<std::string>> rows;
  bool ends_with_text = false;  ///< the last column is left-aligned and wraps
};
/// Aligned columns for a terminal.
[[nodiscard]] std::string terminal_table(const Table& table);
[[nodiscard]] std::string markdown_table(const Table& table);
[[nodiscard]] std::string html_table(const Table& table);
/// A `table` float, scaled down if it is wider than the text. Needs the package graphicx. `note` continues
/// the caption.
[[nodiscard]] std::string latex_table(const Table& table, const std::string& note);

}  // namespace lockstep::report
