#include "trainer/setup/config_change.h"

#include "core/text.h"

namespace lockstep::trainer {

std::string quoted(const std::string& text) {
  std::string all = "'";
  for (const char c : text) all += c == '\'' ? "''" : std::string(1, c);
  return all + "'";
}

Config with_texts(const Config& config, const std::string& key, const std::vector<std::string>& texts) {
  return Config::parse(config.resolved(), "the config", {key + "=[" + join_texts(texts, ", ", quoted) + "]"},
                       config.schema());
}

}  // namespace lockstep::trainer
