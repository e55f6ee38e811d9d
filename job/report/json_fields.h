// Converts structs to and from JSON with one list of fields for both directions, like a Boost.Serialization
// archive. Define the list in the namespace of the struct:
//
//   void list_fields(JsonFields& field, Point& self) {
//     LOCKSTEP_FIELDS(ranks, nodes);  // the keys are the names of the members
//     field("global_batch", self.batch);
//   }
//
// JSON has no NaN or Inf. A double that is not finite is written as null, which means unknown. Where the
// value matters, as for a loss, use std::optional<double>: it is written as "nan", "inf" or "-inf".
#pragma once

#include <optional>
#include <string>
#include <type_traits>
#include <utility>
#include <vector>

#include "core/json_text.h"
#include "job/report/run_status.h"

#define LOCKSTEP_FIELD(name) field(#name, self.name);
#define LOCKSTEP_REQUIRED_FIELD(name) field.required(#name, self.name);
#define LOCKSTEP_FIELDS(...) NLOHMANN_JSON_PASTE(LOCKSTEP_FIELD, __VA_ARGS__)
#define LOCKSTEP_REQUIRED_FIELDS(...) NLOHMANN_JSON_PASTE(LOCKSTEP_REQUIRED_FIELD, __VA_ARGS__)

namespace lockstep::trainer {

[[nodiscard]] nlohmann::ordered_json json_number(double value);
/// A discarded value unless `path` is a regular file with valid JSON.
[[nodiscard]] nlohmann::ordered_json read_json_file(const std::string& path);

class JsonFields {
 public:
  using Json = nlohmann::ordered_json;

  template <class T>
  [[nodiscard]] static Json write(T value) {
    return encode(value);
  }
  /// Indented, with a final newline.
  template <class T>
  [[nodiscard]] static std::string text(T value) {
    return encode(value).dump(2, ' ', false, Json::error_handler_t::replace) + "\n";
  }
  /// Returns false if a field is invalid, but still reads the others. Unknown keys are ignored.
  template <class T>
  static bool read(const Json& json, T& value) {
    if constexpr (requires(JsonFields & field) { list_fields(field, value); }) {
      JsonFields field(&json);
      list_fields(field, value);
      return json.is_object() && field.valid_;
    } else {
      return decode(json, value);
    }
  }

  /// A field that keeps its value if the input lacks it, as the files of earlier versions may.
  template <class T>
  void operator()(const char* key, T& value) {
    if (in_ == nullptr)
      out_[key] = encode(value);
    else if (has(key))
      check(read(in_->at(key), value));
  }
  template <class T>
  void required(const char* key, T& value) {
    check(in_ == nullptr || has(key));
    (*this)(key, value);
  }
  /// A field that is written only if `condition` holds.
  template <class T>
  void when(bool condition, const char* key, T& value) {
    if (condition || in_ != nullptr) (*this)(key, value);
  }
  /// A field for other programs, which is written but never read.
  template <class Compute>
  void derived(const char* key, const Compute& compute) {
    if (in_ == nullptr) out_[key] = compute();
  }
  /// The fields "format" and "version", which must have these values.
  void format(const std::string& name, int version);
  /// A condition on the fields that have been read so far.
  void check(bool condition) { valid_ = valid_ && condition; }

 private:
  explicit JsonFields(const Json* in) : in_(in) {}
  [[nodiscard]] bool has(const char* key) const { return in_->contains(key) && !in_->at(key).is_null(); }

  template <class T>
  static Json encode(T& value) {
    if constexpr (requires(JsonFields & field) { list_fields(field, value); }) {
      JsonFields field(nullptr);
      list_fields(field, value);
      return std::move(field.out_);
    } else {
      return value;
    }
  }
  template <class T>
  static Json encode(std::vector<T>& values) {
    Json json = Json::array();
    for (T& value : values) json.push_back(encode(value));
    return json;
  }
  template <class T>
  static Json encode(std::optional<T>& value) {
    return value ? encode(*value) : Json();
  }
  static Json encode(std::optional<double>& value) { return value ? json_number(*value) : Json(); }
  static Json encode(NamedValues& values);

  template <class T>
  static bool decode(const Json& json, T& value) try {
    if (std::is_integral_v<T> && json.is_number_float()) return false;  // the conversion could overflow
    value = json.get<T>();
    return true;
  } catch (const Json::exception&) {
    return false;
  }
  template <class T>
  static bool decode(const Json& json, std::vector<T>& values) {
    if (!json.is_array()) return false;
    bool valid = true;
    for (const Json& each : json) valid = read(each, values.emplace_back()) && valid;
    return valid;
  }
  template <class T>
  static bool decode(const Json& json, std::optional<T>& value) {
    value = T();
    return read(json, *value);
  }
  static bool decode(const Json& json, std::optional<double>& value);
  static bool decode(const Json& json, NamedValues& values);

  const Json* in_;  ///< null while writing
  Json out_ = Json::object();
  bool valid_ = true;
};

}  // namespace lockstep::trainer
