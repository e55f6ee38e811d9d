#include "job/files/line_reader.h"

#include <optional>
#include <string_view>
#include <utility>

namespace lockstep::trainer {

LineReader::LineReader(const std::string& path, const InputKind& kind) {
  expect_file(path, kind);
  file_.open(path, std::ios::binary);
}

bool LineReader::next(TextLine& line) {
  constexpr std::streamsize kBlockBytes = 65536;
  line.text.clear();
  line.complete = false;
  while (!line.complete && line.text.size() < kMaxLineBytes) {
    if (used_ == block_.size()) {
      block_.resize(kBlockBytes);
      block_.resize(static_cast<std::size_t>(file_.read(block_.data(), kBlockBytes).gcount()));
      used_ = 0;
      if (block_.empty()) return !line.text.empty();
    }
    const auto rest = std::string_view(block_).substr(used_, kMaxLineBytes - line.text.size());
    const std::size_t end = rest.find('\n');
    line.text += rest.substr(0, end);
    line.complete = end != std::string_view::npos;
    used_ += line.complete ? end + 1 : rest.size();
  }
  return true;
}

bool for_each_line(const std::string& path, const std::function<void(const TextLine&, std::size_t)>& use) {
  std::optional<LineReader> reader;
  try {
    reader.emplace(path, InputKind{});
  } catch (const Error&) {
    return false;
  }
  std::size_t offset = 0;
  bool in_long_line = false;
  for (TextLine line; reader->next(line);) {
    offset += line.text.size() + (line.complete ? 1 : 0);
    const bool is_rest = std::exchange(in_long_line, line.text.size() == kMaxLineBytes);
    if (!is_rest && !in_long_line) use(line, offset);
  }
  return true;
}

std::string read_small_file(const std::string& path, std::size_t most_bytes) try {
  const InputKind kind{.most_bytes = most_bytes};
  expect_file(path, kind);  // read_file() would wait for the writer of a pipe
  return read_file(path, kind);
} catch (const Error&) {
  return "";
}

}  // namespace lockstep::trainer
