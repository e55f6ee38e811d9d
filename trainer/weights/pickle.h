// Parses Python's pickle format (binary protocols 1 to 5) into inert data. Nothing is imported or called: a
// global is only a name, and a call only records its callable and arguments. Values refer to each other by
// pointer and may form cycles, so whoever traverses them must bound the traversal.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <istream>
#include <string>
#include <string_view>
#include <vector>

#include "core/error.h"

namespace lockstep::trainer {

/// Tensor data is stored outside the pickle. A tensor takes about 150 bytes and 35 opcodes in it.
inline constexpr std::size_t kMostPickleBytes = 100'000'000;
inline constexpr std::size_t kMostPickleOpcodes = 4'000'000;

struct PickleValue {
  enum class Kind : std::uint8_t {
    other,      ///< None, a float, or an integer of more than 64 bits
    integer,    ///< also a bool
    text,       ///< str or bytes
    sequence,   ///< tuple, list or set
    dict,       ///< also an OrderedDict
    global,     ///< `text` is "module.name"
    object,     ///< what `callable(*arguments)` would return
    persistent  ///< data outside the pickle, identified by `arguments`
  };
  Kind kind = Kind::other;
  std::int64_t integer = 0;
  std::string text = {};
  /// The elements of a sequence. For a dict, or an object that is one: keys and values in turn.
  std::vector<const PickleValue*> items = {};
  const PickleValue* callable = nullptr;
  const PickleValue* arguments = nullptr;
  const PickleValue* state = nullptr;  ///< the argument of __setstate__, usually the dict of attributes

  /// The value of a string key, or null.
  [[nodiscard]] const PickleValue* find(std::string_view key) const;
};

/// Owns the values of one pickle.
class Pickle {
 public:
  /// Reads up to and including the STOP opcode. Throws unreadable_pickle() for damage and exceeded limits.
  Pickle(std::istream& input, const std::string& path);
  Pickle(const Pickle&) = delete;
  Pickle& operator=(const Pickle&) = delete;
  [[nodiscard]] const PickleValue& root() const noexcept { return *root_; }
  [[nodiscard]] const std::deque<PickleValue>& values() const noexcept { return values_; }

 private:
  std::deque<PickleValue> values_;
  const PickleValue* root_;
};

/// A Fault::checkpoint that names the file.
[[nodiscard]] Error unreadable_pickle(const std::string& path, const std::string& reason);

}  // namespace lockstep::trainer
