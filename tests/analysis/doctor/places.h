// Made-up places for judgements: ranks by the host that they run on, and what they answer.
#pragma once

#include <algorithm>
#include <string>
#include <vector>

#include "analysis/doctor/check.h"

namespace lockstep::doctor {

inline Places places_of(const std::vector<std::string>& hosts) {
  std::vector<int> labels;
  for (const std::string& host : hosts)
    labels.push_back(static_cast<int>(std::ranges::find(hosts, host) - hosts.begin()));
  return {comm::Topology(labels), hosts};
}

template <class Facts>
std::vector<Answer<Facts>> answers_of(const std::vector<Facts>& facts) {
  std::vector<Answer<Facts>> answers;
  for (const Facts& each : facts) answers.push_back({.facts = each});
  return answers;
}

inline bool holds(const std::string& text, const std::string& part) {
  return text.find(part) != std::string::npos;
}

}  // namespace lockstep::doctor
