// Package options applies the functional options of the public API.
package options

// Apply applies the options given to the exported function with that name.
func Apply[O any, F ~func(*O)](name string, o *O, options []F) {
	for _, option := range options {
		if option == nil {
			panic("concurrency: " + name + ": nil option")
		}
		option(o)
	}
}
