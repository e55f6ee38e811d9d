#include "data/schema/cf/cf_conventions.h"

#include <algorithm>
#include <cmath>
#include <optional>
#include <string_view>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/schema/cf/cf_packing.h"
#include "data/schema/schema_check.h"

namespace lockstep::data {
namespace {

/// What NetCDF fills variables with that state no _FillValue. Bytes have none, and 65535 is too likely a
/// value.
double default_fill(const std::string& type) {
  if (type.starts_with("i16")) return -32767;
  if (type.starts_with("i32")) return -2147483647;
  if (type.starts_with("i64")) return -9223372036854775806.0;
  if (type.starts_with("u32")) return 4294967295;
  if (type.starts_with("u64")) return 18446744073709551614.0;
  if (type.starts_with("f32")) return 9.9692099683868690e+36F;
  return type.starts_with("f64") ? 9.9692099683868690e+36 : std::nan("");
}

/// Reads the attributes of one variable.
class Conventions {
 public:
  Conventions(const Hdf5File& file, const std::string& path)
      : file_(file), path_(path), array_(file.dataset(path)), type_(array_.storage().type) {
    if (!is_real() && !is_whole()) return;
    packing_.scale = number("scale_factor").value_or(1);
    packing_.offset = number("add_offset").value_or(0);
    if (packing_.scale == 0) throw wrong("scale_factor is 0");
    if (is_whole()) read_signs();
    read_missing();
    read_valid();
  }

  [[nodiscard]] const Packing& packing() const noexcept { return packing_; }
  [[nodiscard]] bool has_gaps() const { return nan_ || !packing_.missing.empty() || limited_; }

  [[nodiscard]] bool marks_missing(double value) const {
    if (std::isnan(value)) return nan_;
    const auto holds = [stored = as_stored(value)](const NumberRange& range) {
      return stored >= range.low && stored <= range.high;
    };
    return std::ranges::any_of(packing_.missing, holds) || !holds(packing_.valid);
  }

  /// The type that holds every value and a mark for missing ones.
  [[nodiscard]] Dtype unpacked() const {
    const Dtype stored = *array_.storage().dtype;
    if (is_real()) return stored == Dtype::f64 ? stored : Dtype::f32;
    if (packing_.scales()) return Dtype::f32;
    if (stored == Dtype::i64 || (packing_.turn > 0 && bits() == 32)) return Dtype::i64;
    const bool fits_byte = bits() == 8 && !has_gaps() && (packing_.turn > 0 || stored == Dtype::u8);
    return fits_byte && packing_.signs.low == 0 ? Dtype::u8 : Dtype::i32;
  }

  /// The stored numbers already are what the conventions mean.
  [[nodiscard]] bool plain() const {
    const auto marks = [](const NumberRange& range) {
      return range.low == static_cast<double>(kMissing<std::int32_t>) && range.high == range.low;
    };
    const bool marked = array_.storage().dtype == Dtype::i32 && std::ranges::all_of(packing_.missing, marks);
    return !packing_.scales() && packing_.turn == 0 && !limited_ && (packing_.missing.empty() || marked);
  }

  /// "'sst': stored numbers are scaled by 0.001 and shifted by 285; -32767 marks missing elements".
  [[nodiscard]] std::string note(const std::string& name) const {
    std::vector<std::string> parts;
    if (packing_.scales()) {
      parts.push_back(
          fmt::format("stored values are scaled by {} and shifted by {}", packing_.scale, packing_.offset));
    }
    if (packing_.turn != 0) parts.emplace_back("signedness follows the attribute _Unsigned");
    for (const auto& range : packing_.missing)
      parts.push_back(fmt::format("{:g} marks missing elements", range.low));
    if (limited_) parts.emplace_back("elements outside the valid range are treated as missing");
    return fmt::format("'{}': {}", name, fmt::join(parts, "; "));
  }

 private:
  [[nodiscard]] bool is_real() const { return type_.starts_with('f'); }
  [[nodiscard]] bool is_whole() const { return type_.starts_with('i') || type_.starts_with('u'); }
  [[nodiscard]] int bits() const { return std::stoi(type_.substr(1)); }

  [[nodiscard]] Error wrong(const std::string& what) const {
    return {Fault::data, fmt::format("{}: {}", array_.where(), what),
            "correct the attribute, for example with ncatted"};
  }

  [[nodiscard]] std::optional<double> number(const std::string& key) const {
    const auto numbers = file_.numbers(path_, key);
    if (!numbers) return {};
    if (numbers->values.size() == 1 && std::isfinite(numbers->values[0])) return numbers->values[0];
    throw wrong(fmt::format("{} is {}, not a single finite number", key, fmt::join(numbers->values, ", ")));
  }

  void read_signs() {
    const std::string given = file_.attribute(path_, "_Unsigned").value_or("");
    if (given.empty() || bits() == 64) return;
    const bool is_unsigned = given == "true" || given == "True" || given == "TRUE" || given == "1";
    if (is_unsigned == type_.starts_with('u')) return;
    packing_.turn = std::ldexp(1.0, bits());
    if (is_unsigned) {
      packing_.signs.low = 0;
    } else {
      packing_.signs.high = packing_.turn / 2 - 1;
    }
  }

  /// An attribute's number as the variable's own type holds it.
  [[nodiscard]] double as_stored(double value) const {
    if (type_.starts_with("f32")) return static_cast<double>(static_cast<float>(value));
    if (value < packing_.signs.low) return value + packing_.turn;
    if (value > packing_.signs.high) return value - packing_.turn;
    // Unsigned 64-bit numbers are read as signed ones.
    return is_whole() ? std::min(value, 9223372036854775807.0) : value;
  }

  void add_missing(double value, double tolerance = 0) {
    if (std::isnan(value)) {
      nan_ = true;
      return;
    }
    const double stored = as_stored(value);
    packing_.missing.push_back({stored - tolerance, stored + tolerance});
  }

  void read_missing() {
    for (const char* key : {"_FillValue", "missing_value"}) {
      const auto numbers = file_.numbers(path_, key);
      if (!numbers) continue;
      // A float beside doubles differs from them by its rounding.
      const bool rounded = numbers->real && numbers->bytes == 4 && type_.starts_with("f64");
      for (const double value : numbers->values) add_missing(value, rounded ? 1e-7 * std::abs(value) : 0);
    }
    if (file_.numbers(path_, "_FillValue")) return;
    const auto fill = array_.chosen_fill();
    if (!fill) return;
    const bool unwritten = is_real() && *fill != 0 && *fill != default_fill(type_);
    if (*fill == default_fill(type_) || (unwritten && array_.has_unwritten_chunks())) add_missing(*fill);
  }

  void read_valid() {
    for (const char* key : {"valid_range", "valid_min", "valid_max"}) {
      const auto numbers = file_.numbers(path_, key);
      if (!numbers) continue;
      const auto& values = numbers->values;
      const bool both = std::string_view(key) == "valid_range";
      if (values.size() != (both ? 2 : 1))
        throw wrong(fmt::format("{} has the wrong number of values ({})", key, values.size()));
      if (key != std::string_view("valid_max")) narrow(true, values.front(), numbers->real);
      if (key != std::string_view("valid_min")) narrow(false, values.back(), numbers->real);
    }
    const auto [low, high] = packing_.valid;
    if (low > high) throw wrong("the valid range is empty");
    const bool is_signed = type_.starts_with('i') != (packing_.turn != 0);
    const double half = is_whole() ? std::ldexp(1.0, bits() - 1) : std::numeric_limits<double>::infinity();
    limited_ = low > (is_signed || is_real() ? -half : 0) || high < (is_signed ? half - 1 : 2 * half - 1);
    if (!limited_) packing_.valid = {};
  }

  /// One end of the valid range. Floats beside packed integers are in physical units.
  void narrow(bool low, double value, bool real) {
    if (real && is_whole() && packing_.scales()) {
      value = (value - packing_.offset) / packing_.scale;
      low = low == (packing_.scale > 0);
    } else {
      value = as_stored(value);
    }
    const double slack = is_whole() ? 1e-3 : 0;  // of a step between integers: limits are rounded
    auto& valid = packing_.valid;
    if (low) {
      valid.low = std::max(valid.low, value - slack);
    } else {
      valid.high = std::min(valid.high, value + slack);
    }
  }

  Hdf5File file_;
  std::string path_;
  Hdf5Array array_;
  std::string type_;
  Packing packing_;
  bool nan_ = false;
  bool limited_ = false;
};

}  // namespace

void apply_cf_conventions(const Hdf5File& file, const std::string& path, StoredTensor& tensor) {
  const Conventions conventions(file, path);
  TensorSpec& spec = tensor.spec;
  spec.units = file.attribute(path, "units").value_or("");
  spec.standard_name = file.attribute(path, "standard_name").value_or("");
  spec.missing = conventions.has_gaps();
  if (!conventions.plain()) {
    unpack_rows(tensor, conventions.packing(), conventions.unpacked());
    tensor.notes.push_back(conventions.note(spec.name));
  }
  const bool real = spec.dtype == Dtype::f32 || spec.dtype == Dtype::f64;
  if (real && spec.shape.rank() == 2 && is_netcdf(file)) spec.shape = Shape{1, spec.shape[0], spec.shape[1]};
}

bool marks_missing(const Hdf5File& file, const std::string& path, double value) {
  return Conventions(file, path).marks_missing(value);
}

void join_conventions(std::vector<TensorSpec>& set, const std::vector<StoredTensor>& more,
                      const std::string& path) {
  for (std::size_t i = 0; i < set.size(); ++i) {
    const TensorSpec& other = more[i].spec;
    set[i].missing = set[i].missing || other.missing;
    if (set[i].units.empty() || other.units.empty() || are_same_units(set[i].units, other.units)) continue;
    throw Error(Fault::data,
                fmt::format("'{}' of '{}' has units '{}', but the preceding files use '{}'", other.name, path,
                            other.units, set[i].units),
                "convert the files to the same units; Lockstep concatenates them without conversion");
  }
}

}  // namespace lockstep::data
