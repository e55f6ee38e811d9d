#include "core/json_text.h"

namespace lockstep {

template <class Json>
Json parse_json(std::string_view text) {
  if (!json_within_limits(text)) return Json(Json::value_t::discarded);
  return Json::parse(text, nullptr, false);
}

// Instantiated only here: the parser takes seconds to compile.
template nlohmann::json parse_json(std::string_view);
template nlohmann::ordered_json parse_json(std::string_view);

}  // namespace lockstep
