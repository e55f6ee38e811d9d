#include "trainer/metric/top_classes.h"

#include <algorithm>
#include <numeric>

namespace lockstep::trainer {

std::vector<std::size_t> top_classes(std::span<const float> probabilities, std::size_t most) {
  std::vector<std::size_t> order(probabilities.size());
  std::iota(order.begin(), order.end(), std::size_t{0});
  const auto behind = order.begin() + static_cast<std::ptrdiff_t>(std::min(most, order.size()));
  std::partial_sort(order.begin(), behind, order.end(), [&](std::size_t a, std::size_t b) {
    return probabilities[a] != probabilities[b] ? probabilities[a] > probabilities[b] : a < b;
  });
  order.erase(behind, order.end());
  return order;
}

std::vector<std::int32_t> best_classes(std::span<const float> probabilities, std::size_t points) {
  std::vector<std::int32_t> best(points, 0);
  for (std::size_t label = 1; label < probabilities.size() / points; ++label)
    for (std::size_t point = 0; point < points; ++point)
      if (probabilities[label * points + point] >
          probabilities[static_cast<std::size_t>(best[point]) * points + point])
        best[point] = static_cast<std::int32_t>(label);
  return best;
}

}  // namespace lockstep::trainer
