import { render } from "preact";

render(<h1>Storm Cloud Platform</h1>, document.body);
