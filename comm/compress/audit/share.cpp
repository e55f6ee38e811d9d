#include "comm/compress/audit/share.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

namespace lockstep::comm::audit {

std::string harm(const Share& share, double largest_share, double growth) {
  const double grown_share = growth * share.error / (growth * share.error + 1 - share.error);
  if (grown_share > largest_share)
    return fmt::format("rounding errors make up over {:.0f} % of the squared gradient", 100 * largest_share);
  if (growth * share.tail > kLostRatio) return "rounding errors drown the small gradients";
  return "";
}

std::string listing(std::span<const std::string> names) {
  const std::size_t shown = std::min<std::size_t>(names.size(), 4);
  std::string text;
  for (const std::string& name : names.first(shown))
    text += fmt::format("{}'{}'", text.empty() ? "" : ", ", name);
  if (shown < names.size()) text += fmt::format(" and {} more", names.size() - shown);
  return text;
}

}  // namespace lockstep::comm::audit
