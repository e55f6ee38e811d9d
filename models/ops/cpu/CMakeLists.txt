# The "cpu" backend on oneDNN, part of lockstep_models.
lockstep_sources(
  lockstep_models cpu
  PROFILE openmp
  SOURCES activation.cpp
          attention.cpp
          attention_loops.cpp
          backend.cpp
          batch_norm.cpp
          batch_norm_loops.cpp
          boxes.cpp
          dropout.cpp
          embedding.cpp
          kernel_base.cpp
          layer_norm.cpp
          linear.cpp
          loss_cross_entropy.cpp
          loss_field.cpp
          pooling.cpp
          product.cpp
          rearrange.cpp
          resize.cpp
          rms_norm.cpp
          rotary_positions.cpp
          rowwise.cpp
          storage.cpp
          convolution/convolution.cpp
          convolution/convolution_plan.cpp
          convolution/weight_order.cpp
          convolution/winograd.cpp
          convolution/winograd_loops.cpp
  LINKS DNNL::dnnl)
lockstep_allow_fma(convolution/winograd_loops.cpp)
