// The activities into which the diagnosis divides the time of a rank.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>

namespace lockstep::trainer {

/// What a rank spends time on. python/lockstep/_run/timing/timeline.py has the same order.
enum class Activity : std::uint8_t {
  data,
  forward,
  backward,
  optimizer,
  other,
  garbage,  ///< Python's garbage collector
  evaluation,
  checkpoint,
  wait
};
inline constexpr std::size_t kActivities = 9;

template <class Real>
struct ByActivity {
  std::array<Real, kActivities> values = {};

  [[nodiscard]] Real& operator[](Activity activity) { return values[static_cast<std::size_t>(activity)]; }
  [[nodiscard]] const Real& operator[](Activity activity) const {
    return values[static_cast<std::size_t>(activity)];
  }
  [[nodiscard]] Real work() const {
    using enum Activity;
    return (*this)[forward] + (*this)[backward] + (*this)[optimizer] + (*this)[other];
  }
  /// The time between steps.
  [[nodiscard]] Real apart() const { return (*this)[Activity::evaluation] + (*this)[Activity::checkpoint]; }
  [[nodiscard]] Real busy() const {
    return work() + apart() + (*this)[Activity::data] + (*this)[Activity::garbage];
  }
};

}  // namespace lockstep::trainer
