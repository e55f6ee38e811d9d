#include "data/annotations/json_records.h"

#include <cstdint>
#include <string_view>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/io/text_file.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLongestArrayKey = 64;

class JsonRecordScanner {
 public:
  JsonRecordScanner(const std::string& path, const JsonRecordVisitor& visit) : path_(path), visit_(visit) {}

  void feed(std::string_view block) {
    for (const char c : block) {
      if (c == '\n') ++line_;
      if (!record_.empty()) record_ += c;
      in_string_ ? scan_string(c) : scan_structure(c);
    }
    if (record_.size() > kMaxJsonBytes) fail("the JSON object is too large");
  }

  void finish() const {
    if (!open_.empty() || in_string_) fail("the file ends inside a JSON value");
  }

 private:
  [[noreturn]] void fail(const char* reason) const {
    throw Error(Fault::data, fmt::format("'{}', line {}: {}", path_, line_, reason),
                "check that the file is complete; `python3 -m json.tool` locates syntax errors");
  }

  void scan_string(char c) {
    in_string_ = escaped_ || c != '"';
    escaped_ = !escaped_ && c == '\\';
    if (in_string_ && open_.size() == 1 && open_[0] == '{' && key_.size() < kLongestArrayKey) key_ += c;
  }

  void scan_structure(char c) {
    if (c == '"') {
      in_string_ = true;
      if (open_.size() == 1) key_.clear();
    } else if (c == '{' || c == '[') {
      if (c == '{' && (open_ == "[" || open_ == "{[")) record_ = c;
      open_ += c;
      if (open_.size() > kMaxJsonDepth) fail("the JSON value is too deeply nested");
    } else if (c == '}' || c == ']') {
      if (!open_.ends_with(c == '}' ? '{' : '[')) fail("the JSON brackets do not match");
      open_.pop_back();
      if (!record_.empty() && (open_ == "[" || open_ == "{[")) end_record();
    } else if (c == 'N' || c == 'y') {
      for (const std::string_view constant : {"NaN", "-Infinity", "Infinity"})
        if (record_.ends_with(constant))
          record_.replace(record_.size() - constant.size(), constant.size(), "null");
    }
  }

  void end_record() {
    const nlohmann::json record = parse_json(record_);
    if (!record.is_object()) fail("the object that ends here is not valid JSON in UTF-8, or is too large");
    record_.clear();
    visit_(key_, record);
  }

  const std::string& path_;
  const JsonRecordVisitor& visit_;
  std::string open_;    ///< the brackets that are not closed yet
  std::string key_;     ///< the last string of the top-level object
  std::string record_;  ///< empty between records
  std::int64_t line_ = 1;
  bool in_string_ = false, escaped_ = false;
};

}  // namespace

void read_json_records(const std::string& path, const JsonRecordVisitor& visit) {
  TextFile file(path, "auto");
  JsonRecordScanner scanner(path, visit);
  for (std::string block; file.read(block); block.clear()) scanner.feed(block);
  scanner.finish();
}

}  // namespace lockstep::data
