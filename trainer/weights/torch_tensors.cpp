#include "trainer/weights/torch_tensors.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <set>
#include <string_view>
#include <utility>

#include "core/excerpt.h"

namespace lockstep::trainer {
namespace {

using PickleKind = PickleValue::Kind;

struct TorchStorageClass {
  std::string_view name, type;
  std::int64_t element_bytes;
};
constexpr TorchStorageClass kTorchStorages[] = {
    {".FloatStorage", "F32", 4},        {".DoubleStorage", "F64", 8},
    {".HalfStorage", "F16", 2},         {".BFloat16Storage", "BF16", 2},
    {".LongStorage", "I64", 8},         {".IntStorage", "I32", 4},
    {".ShortStorage", "I16", 2},        {".CharStorage", "I8", 1},
    {".ByteStorage", "U8", 1},          {".BoolStorage", "BOOL", 1},
    {".ComplexFloatStorage", "C64", 8}, {".ComplexDoubleStorage", "C128", 16},
    {".QInt8Storage", "QINT8", 1},      {".QUInt8Storage", "QUINT8", 1},
    {".QInt32Storage", "QINT32", 4},    {".UntypedStorage", "U8", 1}};

/// Sizes, offsets and strides stay below this, so that they can be converted to bytes without overflow.
constexpr std::int64_t kMostTorchElements = std::int64_t{1} << 48;
/// A view with more elements than its storage (expand()) may have this many.
constexpr std::int64_t kMostExpandedElements = std::int64_t{1} << 26;
constexpr std::size_t kMostTorchAxes = 16;
constexpr std::size_t kMostTorchTensors = 100'000;
constexpr std::size_t kDeepestTorchNesting = 64;
constexpr std::size_t kLongestStorageKey = 64;

const PickleValue& pickle_item(const PickleValue& sequence, std::size_t index, const std::string& path) {
  if (index < sequence.items.size()) return *sequence.items[index];
  throw unreadable_pickle(path, "the description of a tensor is incomplete");
}

std::int64_t pickle_count(const PickleValue& value, const std::string& path) {
  if (value.kind == PickleKind::integer && value.integer >= 0 && value.integer <= kMostTorchElements)
    return value.integer;
  throw unreadable_pickle(path, "a tensor has an invalid size, offset or stride");
}

bool fits_its_storage(const TorchView& view) {
  const std::vector<std::int64_t>& extents = view.shape.extents();
  if (extents.size() != view.strides.size()) return false;
  std::int64_t count = 1, last = view.offset;
  for (std::size_t axis = 0; axis < extents.size(); ++axis) {
    std::int64_t reach = 0;
    if (__builtin_mul_overflow(count, extents[axis], &count) ||
        __builtin_mul_overflow(extents[axis] - 1, view.strides[axis], &reach) ||
        __builtin_add_overflow(last, reach, &last))
      return false;
  }
  return count == 0 ||
         (last < view.storage.count && count <= std::max(view.storage.count, kMostExpandedElements));
}

class TorchViewFinder {
 public:
  explicit TorchViewFinder(const std::string& path) : path_(path) {}

  std::map<std::string, TorchView> run(const PickleValue& root) {
    visit(root, "");
    if (root.kind == PickleKind::sequence)  // torch.save((model_state, optimizer_state), ...)
      for (std::size_t i = 0; i < root.items.size(); ++i) visit(*root.items[i], std::to_string(i));
    return std::move(views_);
  }

 private:
  void visit(const PickleValue& value, const std::string& name) {
    if (value.kind != PickleKind::dict && value.kind != PickleKind::object) return;
    if (std::ranges::find(ancestors_, &value) != ancestors_.end()) return;
    if (ancestors_.size() == kDeepestTorchNesting)
      throw unreadable_pickle(path_, fmt::format("it is nested more than {} deep", kDeepestTorchNesting));
    ancestors_.push_back(&value);
    value.kind == PickleKind::dict ? visit_entries(value, name) : visit_object(value, name);
    ancestors_.pop_back();
  }

  /// Entries without a string key, such as the per-parameter state of an optimizer, are skipped.
  void visit_entries(const PickleValue& dict, const std::string& name,
                     const std::set<std::string_view>& skipped = {}) {
    for (std::size_t i = 0; i + 1 < dict.items.size(); i += 2) {
      const PickleValue& key = *dict.items[i];
      charge(1, name.size() + key.text.size());
      if (key.kind == PickleKind::text && !skipped.contains(key.text))
        visit(*dict.items[i + 1], name.empty() ? key.text : name + "." + key.text);
    }
  }

  void visit_object(const PickleValue& object, const std::string& name) {
    constexpr std::string_view kRebuild = "torch._utils._rebuild_";
    const std::string_view callable = object.callable->text;
    const PickleValue& arguments = *object.arguments;
    if (callable.starts_with("torch._utils._rebuild_parameter") ||
        callable == "torch.nn.parameter.Parameter") {
      visit(item(arguments.items.empty() && object.state != nullptr ? *object.state : arguments, 0), name);
    } else if (callable.starts_with(
                   "torch._tensor._rebuild_from_type")) {  // (function, subclass, arguments, state)
      visit({.kind = PickleKind::object, .callable = &item(arguments, 0), .arguments = &item(arguments, 2)},
            name);
    } else if (callable.starts_with(kRebuild)) {
      add(name, view_of(callable.substr(kRebuild.size()), arguments, name));
    } else if (!object.items.empty()) {
      visit_entries(object, name);
    } else if (object.state != nullptr && object.state->kind == PickleKind::dict) {
      visit_attributes(*object.state, name);
    }
  }

  void visit_attributes(const PickleValue& attributes, const std::string& name) {
    charge(attributes.items.size() / 2, 0);
    if (attributes.find("_modules") == nullptr) return visit_entries(attributes, name);
    std::set<std::string_view> transient;
    if (const PickleValue* set = attributes.find("_non_persistent_buffers_set"); set != nullptr) {
      if (set->kind == PickleKind::object) set = &item(*set->arguments, 0);  // set([...]) before protocol 4
      for (const PickleValue* each : set->items) {
        charge(1, each->text.size());
        transient.insert(each->text);
      }
    }
    for (const char* key : {"_parameters", "_buffers", "_modules"})
      if (const PickleValue* entries = attributes.find(key); entries != nullptr)
        visit_entries(*entries, name, transient);
  }

  /// `arguments`: storage, offset, shape, strides, requires_grad, hooks, then metadata (v2) or dtype (v3).
  TorchView view_of(std::string_view function, const PickleValue& arguments, const std::string& name) {
    if (function != "tensor" && function != "tensor_v2")
      return {.storage = {.key = "",
                          .type = excerpt(function == "tensor_v3" ? item(arguments, 6).text : function)}};
    const auto storage = torch_storage(item(arguments, 0), path_);
    if (!storage) throw unreadable_pickle(path_, fmt::format("tensor '{}' has no storage", excerpt(name)));
    TorchView view{*storage, pickle_count(item(arguments, 1), path_), Shape(counts(item(arguments, 2))),
                   counts(item(arguments, 3))};
    // The legacy format can refer to a slice of a storage: (key, offset, count).
    if (const auto& id = item(arguments, 0).arguments->items; id.size() > 5 && !id[5]->items.empty())
      view.offset += pickle_count(item(*id[5], 1), path_);
    if (arguments.items.size() > 6) {
      charge(arguments.items[6]->items.size(), 0);
      const PickleValue* negated = arguments.items[6]->find("neg");
      view.negated = negated != nullptr && negated->integer != 0;
    }
    if (fits_its_storage(view)) return view;
    throw unreadable_pickle(path_, fmt::format("tensor '{}' of shape {} exceeds its storage of {} elements",
                                               excerpt(name), view.shape.text(), storage->count));
  }

  void add(const std::string& name, TorchView view) {
    if (views_.size() == kMostTorchTensors)
      throw unreadable_pickle(path_, fmt::format("it exceeds the limit of {} tensors", kMostTorchTensors));
    if (!views_.emplace(name, std::move(view)).second)
      throw unreadable_pickle(path_, fmt::format("two tensors are named '{}'", excerpt(name)));
  }

  /// Shared values are visited once per reference, so a small file could describe an exponential tree.
  void charge(std::size_t entries, std::size_t name_bytes) {
    entries_ += entries;
    name_bytes_ += name_bytes;
    if (entries_ > kMostPickleOpcodes / 4 || name_bytes_ > kMostPickleBytes)
      throw unreadable_pickle(path_, "its dictionaries exceed the limit on entries and names");
  }

  [[nodiscard]] const PickleValue& item(const PickleValue& sequence, std::size_t index) const {
    return pickle_item(sequence, index, path_);
  }

  [[nodiscard]] std::vector<std::int64_t> counts(const PickleValue& value) const {
    const PickleValue& tuple =
        value.kind == PickleKind::object ? item(*value.arguments, 0) : value;  // torch.Size
    if (tuple.kind != PickleKind::sequence || tuple.items.size() > kMostTorchAxes)
      throw unreadable_pickle(path_,
                              fmt::format("a shape is not a tuple of at most {} sizes", kMostTorchAxes));
    std::vector<std::int64_t> result;
    for (const PickleValue* each : tuple.items) result.push_back(pickle_count(*each, path_));
    return result;
  }

  const std::string& path_;
  std::map<std::string, TorchView> views_;
  std::vector<const PickleValue*> ancestors_;
  std::size_t entries_ = 0, name_bytes_ = 0;
};

}  // namespace

std::optional<TorchStorage> torch_storage(const PickleValue& value, const std::string& path) {
  if (value.kind != PickleKind::persistent) return std::nullopt;
  const PickleValue& id = *value.arguments;  // ("storage", class, key, device, count)
  if (pickle_item(id, 0, path).text != "storage") return std::nullopt;
  const std::string &name = pickle_item(id, 1, path).text, &key = pickle_item(id, 2, path).text;
  if (key.size() > kLongestStorageKey) throw unreadable_pickle(path, "the key of a storage is too long");
  for (const TorchStorageClass& each : kTorchStorages) {
    if (name.ends_with(each.name))
      return TorchStorage{key, std::string(each.type), pickle_count(pickle_item(id, 4, path), path),
                          each.element_bytes};
  }
  throw unreadable_pickle(path, fmt::format("the storage type '{}' is not supported", excerpt(name)));
}

std::map<std::string, TorchView> torch_views(const PickleValue& root, const std::string& path) {
  return TorchViewFinder(path).run(root);
}

}  // namespace lockstep::trainer
