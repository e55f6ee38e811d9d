#include "data/table/cells.h"

#include <array>
#include <cstring>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

/// The widest table, of 100,000 columns, has 160 bytes for each cell.
constexpr std::size_t kLongestRow = std::size_t{16} << 20;
/// Empty cells take memory too. Tables have a lower limit with a message of its own.
constexpr std::size_t kMostCellsInRow = 1'000'000;

}  // namespace

CellReader::CellReader(const std::string& path, const std::string& encoding, char delimiter)
    : path_(path), text_({path}, {.encoding = encoding}), delimiter_(delimiter) {}

void CellReader::reject_row(const std::string& excess) const {
  throw Error(Fault::data, fmt::format("'{}', row {}: the row {}", path_, row_, excess),
              "check that it is a table with one row per line, and that its quotes are balanced");
}

/// Whether a character is left; then buffer_[at_] is it.
bool CellReader::more() {
  while (at_ == buffer_.size()) {
    buffer_start_ += buffer_.size();
    if (buffer_start_ - row_start_ > kLongestRow)
      reject_row(fmt::format("does not end within {} MiB", kLongestRow >> 20));
    buffer_.clear();
    at_ = 0;
    if (!text_.read(buffer_)) return false;
  }
  return true;
}

/// At the end of a cell.
bool CellReader::at_stop() {
  return !more() || buffer_[at_] == delimiter_ || buffer_[at_] == '\n' ||
         (delimiter_ == ' ' && buffer_[at_] == '\t');
}

void CellReader::skip_blanks() {
  while (more() && (buffer_[at_] == ' ' || (buffer_[at_] == '\t' && delimiter_ != '\t'))) ++at_;
}

void CellReader::read_quoted(std::string& cell, std::size_t column) {
  for (++at_; more() && !(in_comments_ && buffer_[at_] == '\n');) {
    const char c = buffer_[at_++];
    if (c != '"') {
      cell += c;
    } else if (more() && buffer_[at_] == '"') {
      cell += buffer_[at_++];
    } else {
      if (delimiter_ != ' ') skip_blanks();
      if (at_stop() || in_comments_) return;
      throw Error(
          Fault::data,
          fmt::format("'{}', row {}, column {}: text follows the closing quote", path_, row_, column + 1),
          "escape a quote inside a quoted cell by doubling it");
    }
  }
  if (in_comments_) return;
  throw Error(
      Fault::data,
      fmt::format("'{}', row {}, column {}: the opening quote is never closed", path_, row_, column + 1),
      "add the closing quote; for a literal quote, double it inside a quoted cell");
}

void CellReader::read_cell(std::string& cell, std::size_t column) {
  cell.clear();
  skip_blanks();
  if (column == 0 && more() && buffer_[at_] != '#' && buffer_[at_] != '%' && buffer_[at_] != '\n')
    in_comments_ = false;
  if (!at_stop() && buffer_[at_] == '"') read_quoted(cell, column);
  if (at_stop()) return;
  const std::array<char, 4> stops{delimiter_, '\n', delimiter_ == ' ' ? '\t' : '\0', '\0'};
  while (!at_stop()) {
    // strcspn() also stops at a NUL byte, which the next iteration takes as its first.
    const std::size_t count = 1 + std::strcspn(buffer_.c_str() + at_ + 1, stops.data());
    cell.append(buffer_, at_, count);
    at_ += count;
  }
  cell.erase(cell.find_last_not_of(" \t") + 1);
}

bool CellReader::next(std::vector<std::string>& cells) {
  row_start_ = buffer_start_ + at_;
  if (!more()) return false;
  ++row_;
  for (std::size_t column = 0;; ++column) {
    if (column == kMostCellsInRow) reject_row(fmt::format("has more than {} cells", kMostCellsInRow));
    if (cells.size() <= column) cells.emplace_back();
    read_cell(cells[column], column);
    if (delimiter_ == ' ') skip_blanks();
    if (delimiter_ == ' ' && more() && buffer_[at_] != '\n') continue;
    if (more() && buffer_[at_++] == delimiter_) continue;
    cells.resize(column + 1);
    return true;
  }
}

}  // namespace lockstep::data
