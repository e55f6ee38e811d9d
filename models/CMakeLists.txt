# Floor 1: models as planned graphs, and the operations that run them.
lockstep_library(
  models
  SOURCES
    ../tools/bench/bench_families.cpp
    ../tools/bench/bench_rig.cpp ../tools/bench/bench_step.cpp
    ../tools/bench/bench_step_report.cpp
    zoo/blocks.cpp
    graph/executor.cpp
    graph/fusion.cpp
    graph/graph.cpp
    graph/init.cpp
    zoo/lenet.cpp
    graph/loss_shapes.cpp
    zoo/losses.cpp
    zoo/model.cpp
    graph/norm_check.cpp
    zoo/registry.cpp
    zoo/resnet.cpp
    graph/whitening.cpp
    ops/bound_kernel.cpp
    ops/dropout_mask.cpp
    ops/image_order.cpp
    ops/request.cpp
    ops/rotary_turns.cpp
    ops/spec.cpp
    ops/work.cpp
    ops/reference/activation.cpp
    ops/reference/arrange.cpp
    ops/reference/attention.cpp
    ops/reference/backend.cpp
    ops/reference/batch_norm.cpp
    ops/reference/convolution.cpp
    ops/reference/dropout.cpp
    ops/reference/embedding.cpp
    ops/reference/layer_norm.cpp
    ops/reference/linear.cpp
    ops/reference/loss.cpp
    ops/reference/pooling.cpp
    ops/reference/rms_norm.cpp
    ops/reference/rotary_positions.cpp
  ALONE backends.cpp zoo/cnn.cpp zoo/gpt2.cpp zoo/layers.cpp graph/memory_plan.cpp zoo/mlp.cpp graph/plan.cpp graph/recompute.cpp graph/shape_inference.cpp zoo/unet.cpp zoo/vgg16.cpp
  LINKS lockstep::core
  PRIVATE_LINKS nlohmann_json::nlohmann_json spdlog::spdlog)

# Operations on oneDNN, or a backend that says what is missing.
if(dnnl_FOUND)
  add_subdirectory(ops/cpu)
else()
  target_sources(lockstep_models PRIVATE ops/cpu/no_cpu.cpp)
endif()
# Operations on CUDA.
if(LOCKSTEP_CUDA)
  set_source_files_properties(backends.cpp PROPERTIES COMPILE_DEFINITIONS LOCKSTEP_WITH_CUDA=1)
  add_subdirectory(ops/cuda)
endif()
