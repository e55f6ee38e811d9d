# Floor 1: models as planned graphs, and the operations that run them.
lockstep_library(
  models
  SOURCES backends.cpp
          graph/executor.cpp
          graph/fusion.cpp
          graph/graph.cpp
          graph/graph_module.cpp
          graph/loss_shapes.cpp
          graph/memory_plan.cpp
          graph/norm_check.cpp
          graph/plan.cpp
          graph/recompute.cpp
          graph/shape_inference.cpp
          ops/spec.cpp
          ops/work.cpp
          zoo/blocks.cpp
          zoo/cnn.cpp
          zoo/detection_loss.cpp
          zoo/detector.cpp
          zoo/gpt2.cpp
          zoo/layers.cpp
          zoo/lenet.cpp
          zoo/losses.cpp
          zoo/mlp.cpp
          zoo/model.cpp
          zoo/registry.cpp
          zoo/resnet.cpp
          zoo/unet.cpp
          zoo/vgg16.cpp
  HOT module.cpp
      graph/init.cpp
      graph/whitening.cpp
      ops/bound_kernel.cpp
      ops/dropout_mask.cpp
      ops/image_order.cpp
      ops/request.cpp
      ops/rotary_turns.cpp
      ops/reference/activation.cpp
      ops/reference/arrange.cpp
      ops/reference/attention.cpp
      ops/reference/backend.cpp
      ops/reference/batch_norm.cpp
      ops/reference/boxes.cpp
      ops/reference/convolution.cpp
      ops/reference/dropout.cpp
      ops/reference/embedding.cpp
      ops/reference/layer_norm.cpp
      ops/reference/linear.cpp
      ops/reference/loss.cpp
      ops/reference/pooling.cpp
      ops/reference/rms_norm.cpp
      ops/reference/rotary_positions.cpp
  LINKS lockstep::core
  PRIVATE_LINKS nlohmann_json::nlohmann_json spdlog::spdlog)

# Operations on oneDNN, or a backend that says what is missing.
if(dnnl_FOUND)
  add_subdirectory(ops/cpu)
else()
  target_sources(lockstep_models PRIVATE ops/cpu/no_cpu.cpp)
endif()
# Operations on CUDA.
lockstep_backend_registry(backends.cpp)
if(LOCKSTEP_CUDA)
  add_subdirectory(ops/cuda)
endif()
