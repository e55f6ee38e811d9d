#include "core/system/watchdog.h"

#include <gtest/gtest.h>

#include <atomic>
#include <limits>

namespace lockstep::watchdog_test {

using Seconds = std::chrono::duration<double>;

TEST(Watchdog, wakes_repeatedly_until_it_is_stopped) {
  std::atomic<int> wakes = 0;
  Watchdog watchdog("test", [&](Watchdog& self) {
    while (self.sleep(Seconds(1e-4))) ++wakes;
  });
  while (wakes < 3) std::this_thread::yield();
  watchdog.stop();
  watchdog.stop();
  EXPECT_FALSE(watchdog.sleep(Seconds(0)));
}

TEST(Watchdog, destructor_ends_even_an_endless_sleep_which_does_not_expire) {
  bool expired = true;
  {
    const Watchdog watchdog("test", [&](Watchdog& self) {
      expired = self.sleep(Seconds(std::numeric_limits<double>::infinity()));
    });
    std::this_thread::sleep_for(Seconds(0.01));
  }
  EXPECT_FALSE(expired);
}

}  // namespace lockstep::watchdog_test
