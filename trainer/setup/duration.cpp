#include "trainer/setup/duration.h"

#include <array>
#include <charconv>
#include <cstdint>
#include <optional>
#include <string_view>

#include "core/error.h"
#include "core/excerpt.h"

namespace lockstep::trainer {
namespace {

/// The integer before `unit`, which `text` loses with it; nothing when something else stands there.
std::optional<double> take(std::string_view& text, char unit) {
  std::uint32_t number = 0;
  const auto [rest, error] = std::from_chars(text.data(), text.data() + text.size(), number);
  const auto digits = static_cast<std::size_t>(rest - text.data());
  if (error != std::errc() || digits == text.size() || text[digits] != unit) return std::nullopt;
  text.remove_prefix(digits + 1);
  return number;
}

struct Unit {
  char mark;
  double seconds;
};
constexpr std::array kUnits{Unit{'d', 86400}, Unit{'h', 3600}, Unit{'m', 60}, Unit{'s', 1}};
/// A text like "2-12:00:00" reads so when a colon is put behind it; the days may be missing.
constexpr std::array kClock{Unit{'-', 86400}, Unit{':', 3600}, Unit{':', 60}, Unit{':', 1}};

}  // namespace

double duration_s(const std::string& text, const std::string& key) {
  const bool clock = text.find(':') != std::string::npos;
  const std::string whole = clock ? text + ":" : text;
  std::string_view rest = whole;
  double sum = 0;
  int parts = 0;
  for (const Unit& unit : clock ? kClock : kUnits) {
    const std::optional<double> number = take(rest, unit.mark);
    sum += number.value_or(0) * unit.seconds;
    parts += number && unit.mark != '-' ? 1 : 0;
  }
  if (rest.empty() && sum > 0 && (!clock || parts == 3)) return sum;
  throw Error(Fault::config, key + " is '" + excerpt(text) + "', which is not a valid duration",
              "write 90m, 1h30m, 12:00:00 or 2-12:00:00 (days first)");
}

}  // namespace lockstep::trainer
