module sprawl.dev/sprawl

go 1.27
