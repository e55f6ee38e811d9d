// The stack machine of pickle. Opcodes are named as in Python's pickletools.
#include "trainer/weights/pickle.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <charconv>
#include <map>
#include <utility>

namespace lockstep::trainer {
namespace {

class PickleParser {
 public:
  PickleParser(std::istream& input, const std::string& path, std::deque<PickleValue>& values)
      : input_(input), path_(path), values_(values) {}

  const PickleValue* run() {
    for (std::size_t count = 0; count < kMostPickleOpcodes; ++count) {
      const auto opcode = static_cast<int>(number(1));
      if (opcode == '.') return pop();  // STOP
      if (!(scalar(opcode) || text(opcode) || container(opcode) || object(opcode) || bookkeeping(opcode)))
        fail(fmt::format("has the unsupported opcode {:#04x} at byte {}", opcode, consumed_ - 1));
    }
    fail(fmt::format("exceeds the limit of {} opcodes", kMostPickleOpcodes));
  }

 private:
  using Kind = PickleValue::Kind;
  using Items = std::vector<const PickleValue*>;
  /// Bytes in the name of a module or class.
  static constexpr std::size_t kLongestName = 256;

  // Each of the next five functions returns false if the opcode is not in its group.
  // clang-format off
  bool scalar(int opcode) {
    switch (opcode) {
      case 'N': push({}); break;                                                // NONE
      case 0x88: push_integer(1); break;                                        // NEWTRUE
      case 0x89: push_integer(0); break;                                        // NEWFALSE
      case 'K': push_integer(static_cast<std::int64_t>(number(1))); break;      // BININT1
      case 'M': push_integer(static_cast<std::int64_t>(number(2))); break;      // BININT2
      case 'J': push_signed(bytes(4)); break;                                   // BININT
      case 0x8a: push_signed(bytes(number(1))); break;                          // LONG1
      case 0x8b: push_signed(bytes(number(4))); break;                          // LONG4
      case 'I': case 'L': push_decimal(line()); break;                          // INT, LONG
      case 'G': bytes(8); push({}); break;                                      // BINFLOAT
      default: return false;
    }
    return true;
  }
  bool text(int opcode) {
    switch (opcode) {
      case 'U': case 'C': case 0x8c: push_text(number(1)); break;    // SHORT_BINSTRING, -BYTES, -UNICODE
      case 'T': case 'B': case 'X': push_text(number(4)); break;     // BINSTRING, BINBYTES, BINUNICODE
      case 0x8d: case 0x8e: case 0x96: push_text(number(8)); break;  // BINUNICODE8, BINBYTES8, BYTEARRAY8
      default: return false;
    }
    return true;
  }
  bool container(int opcode) {
    switch (opcode) {
      case ')': case ']': case 0x8f: push_sequence({}); break;             // EMPTY_TUPLE, _LIST, _SET
      case 0x85: push_sequence(pop_items(1)); break;                       // TUPLE1
      case 0x86: push_sequence(pop_items(2)); break;                       // TUPLE2
      case 0x87: push_sequence(pop_items(3)); break;                       // TUPLE3
      case 't': case 'l': case 0x91: push_sequence(pop_to_mark()); break;  // TUPLE, LIST, FROZENSET
      case '}': push({.kind = Kind::dict}); break;                         // EMPTY_DICT
      case 'a': extend(pop_items(1)); break;                               // APPEND
      case 's': extend(pop_items(2)); break;                               // SETITEM
      case 'e': case 'u': case 0x90: extend(pop_to_mark()); break;         // APPENDS, SETITEMS, ADDITEMS
      default: return false;
    }
    return true;
  }
  bool object(int opcode) {
    switch (opcode) {
      case 'c': read_global(); break;                                         // GLOBAL
      case 0x93: stack_global(pop_items(2)); break;                           // STACK_GLOBAL
      case 'R': case 0x81: record_call(pop_items(2)); break;                  // REDUCE, NEWOBJ
      case 0x92: record_call(pop_items(3)); break;                            // NEWOBJ_EX
      case 'o': pop_to_mark(); push({}); break;                               // OBJ: a class of Python 2
      case 'b': set_state(pop()); break;                                      // BUILD
      case 'Q': push({.kind = Kind::persistent, .arguments = pop()}); break;  // BINPERSID
      default: return false;
    }
    return true;
  }
  bool bookkeeping(int opcode) {
    switch (opcode) {
      case 0x80: bytes(1); break;                        // PROTO
      case 0x95: bytes(8); break;                        // FRAME
      case '(': marks_.push_back(stack_.size()); break;  // MARK
      case '0': pop(); break;                            // POP
      case '1': pop_to_mark(); break;                    // POP_MARK
      case 'q': memo_[number(1)] = top(); break;         // BINPUT
      case 'r': memo_[number(4)] = top(); break;         // LONG_BINPUT
      case 0x94: memo_[memo_.size()] = top(); break;     // MEMOIZE
      case 'h': recall(number(1)); break;                // BINGET
      case 'j': recall(number(4)); break;                // LONG_BINGET
      default: return false;
    }
    return true;
  }
  // clang-format on

  [[noreturn]] void fail(const std::string& reason) const {
    throw unreadable_pickle(path_, "its pickle " + reason);
  }

  /// Memory grows with the bytes that are present, not with the declared count.
  std::string bytes(std::uint64_t count) {
    constexpr std::uint64_t kBlock = 1 << 16;
    charge(count);
    std::string result;
    while (result.size() < count) {
      const std::size_t done = result.size();
      result.resize(std::min(count, done + kBlock));
      if (!input_.read(&result[done], static_cast<std::streamsize>(result.size() - done)))
        fail("is truncated");
    }
    consumed_ += count;
    return result;
  }
  /// Accounts for bytes that are read, or copied from a memoized value.
  void charge(std::uint64_t count) {
    if (count > budget_) fail(fmt::format("exceeds the limit of {} bytes", kMostPickleBytes));
    budget_ -= count;
  }
  static std::uint64_t decode(const std::string& little_endian, std::uint64_t value) {
    for (auto byte = little_endian.rbegin(); byte != little_endian.rend(); ++byte)
      value = value << 8 | static_cast<unsigned char>(*byte);
    return value;
  }
  std::uint64_t number(std::size_t width) { return decode(bytes(width), 0); }
  std::string line() {
    std::string result;
    for (std::string next = bytes(1); next != "\n"; next = bytes(1)) {
      result += next;
      if (result.size() > kLongestName) fail("has a name that is too long");
    }
    return result;
  }

  void push(PickleValue value) { stack_.push_back(&values_.emplace_back(std::move(value))); }
  void push_integer(std::int64_t value) { push({.kind = Kind::integer, .integer = value}); }
  void push_text(std::uint64_t length) { push({.kind = Kind::text, .text = bytes(length)}); }
  void push_sequence(Items items) { push({.kind = Kind::sequence, .items = std::move(items)}); }
  void push_signed(const std::string& digits) {
    if (digits.size() > sizeof(std::int64_t)) return push({});
    const bool negative = !digits.empty() && (digits.back() & 0x80) != 0;
    push_integer(static_cast<std::int64_t>(decode(digits, negative ? ~std::uint64_t{0} : 0)));
  }
  void push_decimal(const std::string& digits) {
    std::int64_t value = 0;
    if (std::from_chars(digits.data(), digits.data() + digits.size(), value).ec != std::errc())
      return push({});
    push_integer(value);
  }
  void read_global() {
    const std::string module = line();
    push({.kind = Kind::global, .text = module + "." + line()});
  }
  void stack_global(const Items& names) {
    charge(names[0]->text.size() + names[1]->text.size());
    push({.kind = Kind::global, .text = names[0]->text + "." + names[1]->text});
  }
  void record_call(const Items& call) {
    if (call[0]->text != "collections.OrderedDict")
      return push({.kind = Kind::object, .callable = call[0], .arguments = call[1]});
    push({.kind = Kind::dict});
    if (call[1]->items.empty()) return;
    for (const PickleValue* pair : call[1]->items[0]->items) {  // Python 2 passes the entries as an argument
      if (pair->items.size() != 2) fail("has an invalid OrderedDict");
      charge(2 * sizeof(std::uintptr_t));
      extend(pair->items);
    }
  }
  void extend(const Items& items) {
    Items& into = top()->items;
    into.insert(into.end(), items.begin(), items.end());
  }
  void set_state(const PickleValue* state) { top()->state = state; }
  void recall(std::uint64_t index) {
    const auto found = memo_.find(index);
    if (found == memo_.end()) fail("refers to an undefined value");
    stack_.push_back(found->second);
  }

  void require(std::size_t count) const {
    if (stack_.size() - (marks_.empty() ? 0 : marks_.back()) < count) fail("underflows its stack");
  }
  PickleValue* top() {
    require(1);
    return stack_.back();
  }
  const PickleValue* pop() { return pop_items(1).front(); }
  Items pop_items(std::size_t count) {
    require(count);
    Items items(stack_.end() - static_cast<std::ptrdiff_t>(count), stack_.end());
    stack_.resize(stack_.size() - count);
    return items;
  }
  Items pop_to_mark() {
    if (marks_.empty()) fail("lacks a MARK opcode");
    Items items = pop_items(stack_.size() - marks_.back());
    marks_.pop_back();
    return items;
  }

  std::istream& input_;
  const std::string& path_;
  std::deque<PickleValue>& values_;
  std::uint64_t consumed_ = 0, budget_ = kMostPickleBytes;
  std::vector<PickleValue*> stack_;
  std::vector<std::size_t> marks_;
  std::map<std::uint64_t, PickleValue*> memo_;
};

}  // namespace

const PickleValue* PickleValue::find(std::string_view key) const {
  for (std::size_t i = 0; i + 1 < items.size(); i += 2)
    if (items[i]->kind == Kind::text && items[i]->text == key) return items[i + 1];
  return nullptr;
}

Pickle::Pickle(std::istream& input, const std::string& path)
    : root_(PickleParser(input, path, values_).run()) {}

Error unreadable_pickle(const std::string& path, const std::string& reason) {
  return {Fault::checkpoint, fmt::format("cannot read the PyTorch file '{}': {}", path, reason),
          "copy the file again, or save only the weights: torch.save(model.state_dict(), FILE)"};
}

}  // namespace lockstep::trainer
