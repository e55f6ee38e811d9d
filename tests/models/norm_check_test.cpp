// Batch norm that would see one value a channel.
#include "models/graph/norm_check.h"

#include <gtest/gtest.h>

#include <string>
#include <utility>

#include "core/error.h"

namespace lockstep::models::norm_check_test {
namespace {

Graph one_norm(std::int64_t microbatch, std::int64_t side, bool synchronised = false) {
  GraphBuilder builder(microbatch);
  const int x = builder.input(Shape{4, side, side}, Dtype::f32);
  builder.predict(builder.batch_norm(x, "layer4.bn1", {.synchronised = synchronised}));
  return std::move(builder).finish();
}

TEST(NormCheck, single_value_a_channel_is_refused_with_the_layer_and_the_cure) {
  try {
    check_norms(one_norm(1, 1), 2);
    ADD_FAILURE() << "accepted";
  } catch (const Error& error) {
    EXPECT_EQ(error.fault(), Fault::config);
    EXPECT_NE(std::string(error.what()).find("'layer4.bn1'"), std::string::npos) << error.what();
    EXPECT_NE(error.hint().find("batch.microbatch"), std::string::npos) << error.hint();
  }
  EXPECT_NO_THROW(check_norms(one_norm(2, 1), 1));
  EXPECT_NO_THROW(check_norms(one_norm(1, 2), 1));
  EXPECT_NO_THROW(check_norms(one_norm(1, 1, true), 2)) << "statistics of two ranks";
}

}  // namespace
}  // namespace lockstep::models::norm_check_test
